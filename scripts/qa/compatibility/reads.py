"""The requests of a fixture, in HTTP and in the protocols of Kafka, Redis and RabbitMQ."""

import base64
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any

from qa.compatibility.protocols import amqp, kafka, kafka_consumer_protocol, kafka_transactions, redis
from qa.compatibility.protocols.kafka_encoding import Record
from qa.servers import TIMEOUT_SECONDS, request, wait_until

# Response headers that describe stored data.
STORED_HEADERS = ("content-type", "etag", "stream-next-offset", "stream-closed")
# The statuses with which a protected route rejects a client.
REJECTIONS = (401, 403)


@dataclass
class Read:
    port: int
    method: str
    """An HTTP method, `AMQP`, `KAFKA` or `REDIS`."""
    path: str
    """The path, the name of an operation in `call_amqp` or `call_kafka`, or the number of a Redis database."""
    body: Any = None
    """The body, the arguments of that operation, or the Redis command."""
    expected: Any = None
    headers: dict[str, str] = field(default_factory=dict)
    volatile: list[str] = field(default_factory=list)
    """Further fields of the response that are not recorded."""
    until: str = ""
    """A text for which the read waits, because it appears in the body only some time after the start."""

    def __str__(self) -> str:
        return f"{self.method} {self.path}" + ("" if self.body is None else f" {self.body}")


def observe(read: Read) -> dict[str, Any]:
    """Sends a request and returns the part of its response that describes stored data."""
    match read.method:
        case "AMQP":
            return {"reply": until_served(lambda: call_amqp(read))}
        case "KAFKA":
            return {"reply": until_served(lambda: call_kafka(read))}
        case "REDIS":
            return {"reply": until_served(lambda: redis.call(read.port, int(read.path), *read.body))}
    return observe_http(read)


def observe_http(read: Read) -> dict[str, Any]:
    """A node that has just started may be unavailable at first."""
    responses = []

    def is_served() -> bool:
        responses.append(request(read.port, read.method, read.path, read.body, read.headers))
        return responses[-1].status != 503 and read.until.encode() in responses[-1].body

    wait_until(f"{read.path} is available", is_served)
    response = responses[-1]
    if response.status in REJECTIONS:
        return {"status": response.status}
    headers = {name: response.headers[name] for name in STORED_HEADERS if name in response.headers}
    is_json = headers.get("content-type") == "application/json"
    body = response.json() if is_json else base64.b64encode(response.body).decode()
    return {"status": response.status, "headers": headers, "body": body}


def call_amqp(read: Read) -> Any:
    with amqp.connect(read.port) as channel:
        match read.path:
            case "drain":
                # The declaration fails unless the queue has kept its arguments.
                channel.declare_queue(read.body["queue"], read.body["arguments"])
                messages = iter(lambda: channel.get(read.body["queue"]), None)
                return [describe_message(message) for message in messages]
            case "publish":
                channel.publish(read.body["exchange"], "key", amqp.properties("text/plain", {}), b"value")
                return None
    raise ValueError(f"unknown AMQP operation: {read.path}")


def describe_message(message: amqp.Message) -> dict[str, str]:
    content = {"properties": message.properties.decode(amqp.ENCODING), "body": message.body.decode(amqp.ENCODING)}
    return {"exchange": message.exchange, "routing_key": message.routing_key} | content


def call_kafka(read: Read) -> Any:
    partition = kafka.Partition(read.body["topic"], read.body["partition"])
    match read.path:
        case "fetch":
            return [asdict(record) for record in kafka.fetch_all(read.port, partition)]
        case "fetch-committed":
            return [asdict(record) for record in kafka.fetch_all(read.port, partition, kafka.Isolation.READ_COMMITTED)]
        case "offset-at":
            return kafka.offset_at(read.port, partition, read.body["timestamp"])
        case "settings":
            return kafka.topic_settings(read.port, partition.topic, read.body["keys"])
        case "group-type":
            return kafka_consumer_protocol.group_type(read.port, read.body["group"])
        case "replace-producer":
            return kafka_transactions.replace_producer(read.port, read.body["transactional_id"], partition)
        case "committed":
            return kafka.committed(read.port, read.body["group"], partition)
        case "produce":
            return kafka.produce(read.port, partition, [Record("key", "value", timestamp=0)])
    raise ValueError(f"unknown Kafka operation: {read.path}")


def until_served(call: Callable[[], Any]) -> Any:
    """Retries a call while its listener is starting or a leader is being elected. Raises the last error."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return call()
        except amqp.AmqpError, kafka.KafkaError, redis.RedisError, ConnectionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)
