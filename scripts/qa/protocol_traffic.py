"""Sends requests of every compatible protocol to a cluster of `quartet up`, so that each Grafana panel has data.

Each protocol gets a request that succeeds and one that the server rejects, and the coordinator is archived briefly.
The only argument is the port offset.
"""

import socket
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress

from qa.compatibility.protocols import amqp, kafka, nats, redis
from qa.compatibility.protocols.kafka_encoding import Record
from qa.compatibility.protocols.kafka_transactions import TransactionalProducer
from qa.servers import TIMEOUT_SECONDS, request, succeed, wait_until

NAME = "protocols"


def is_rejected(call: Callable[[], object]) -> bool:
    try:
        call()
    except amqp.AmqpError, kafka.KafkaError, nats.NatsError, redis.RedisError:
        return True
    return False


def send_kafka(port: int) -> None:
    partition = kafka.Partition(NAME, 0)
    # The topic exists after the first run.
    with suppress(kafka.KafkaError):
        kafka.create_topic(port, NAME, 1, {})
    wait_until("the partition has a leader", lambda: not is_rejected(lambda: kafka.leader_port(port, partition)))
    wait_until("the group has a coordinator", lambda: not is_rejected(lambda: kafka.coordinator_port(port, NAME)))
    kafka.produce(port, partition, [Record("key", "value", 1)])
    member = kafka.join(port, NAME, partition)
    kafka.commit(member, partition, 0, "")
    kafka.leave(member)
    if not is_rejected(lambda: kafka.fetch(port, partition, 1 << 40, kafka.Isolation.READ_UNCOMMITTED)):
        raise RuntimeError("a fetch beyond the end of the partition succeeded")
    wait_until("a transaction is open", lambda: not is_rejected(lambda: open_transaction(port, partition)))
    send_unsupported_kafka_request(port)


def send_unsupported_kafka_request(port: int) -> None:
    unknown_api = 32_000
    version = 0
    correlation_id = 1
    null_client_id = -1
    header = struct.pack(">hhih", unknown_api, version, correlation_id, null_client_id)
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as connection:
        connection.sendall(struct.pack(">i", len(header)) + header)
        if connection.recv(1):
            raise RuntimeError("the broker responded to an unknown API")


def open_transaction(port: int, partition: kafka.Partition) -> None:
    """Replaces the transaction of the previous run. A topic has its gauges only while a transaction is open."""
    TransactionalProducer.start(port, NAME).produce(partition, [Record("key", "value", 1)])


def send_amqp(port: int) -> None:
    def publish(queue: str) -> None:
        with amqp.connect(port) as channel:
            channel.declare_queue(NAME)
            channel.publish("", queue, amqp.properties("text/plain", {}), b"value")
            while message := channel.get(queue):
                channel.ack(message)

    def get_from_missing_queue() -> None:
        with amqp.connect(port) as channel:
            channel.get("missing")

    publish(NAME)
    if not is_rejected(lambda: publish("missing")) or not is_rejected(get_from_missing_queue):
        raise RuntimeError("a request for a missing queue succeeded")


def send_nats(port: int, rest_port: int) -> None:
    succeed(rest_port, "PUT", "/v1/topics/captured", {})
    succeed(rest_port, "PUT", "/v1/topics/captured/capture", {"subjects": ["captured.>"]})
    with nats.connect(port) as connection:
        connection.subscribe(NAME, 1)
        connection.publish(NAME, b"value")
        connection.receive()
        connection.request(f"captured.{NAME}", b"value")
        connection.subscribe("empty..token", 2)
        if not is_rejected(connection.flush):
            raise RuntimeError("a subscription to an invalid pattern succeeded")


def send_sqs(port: int) -> None:
    succeed(port, "POST", "/", {}, {"x-amz-target": "AmazonSQS.ListQueues"})
    request(port, "POST", "/", {"QueueName": "missing"}, {"x-amz-target": "AmazonSQS.GetQueueUrl"})


def send_durable_streams(port: int) -> None:
    succeed(port, "PUT", f"/streams/{NAME}")
    request(port, "GET", "/streams/missing")


def send_redis(port: int) -> None:
    redis.call(port, 0, "SET", NAME, 1)
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as subscriber:
        subscriber.sendall(redis.encode("SUBSCRIBE", NAME))
        with subscriber.makefile("rb") as replies:
            redis.read_reply(replies)
            redis.call(port, 0, "PUBLISH", NAME, 1)
            redis.read_reply(replies)
    if not is_rejected(lambda: redis.call(port, 0, "LPUSH", NAME, 1)):
        raise RuntimeError("LPUSH on a string succeeded")


def send_etcd_grpc(port: int) -> None:
    curl = ["curl", "-sS", "-o", "/dev/null", "--http2-prior-knowledge", "-H", "content-type: application/grpc"]
    empty_message = bytes(5)
    for method in ("Maintenance/Status", "KV/Put"):
        url = f"http://127.0.0.1:{port}/etcdserverpb.{method}"
        subprocess.run([*curl, "--data-binary", "@-", url], input=empty_message, check=True, timeout=TIMEOUT_SECONDS)


def send_etcd_json(port: int) -> None:
    succeed(port, "POST", "/v3/maintenance/status", {})
    request(port, "POST", "/v3/kv/put", {})


def send_consul(port: int) -> None:
    succeed(port, "PUT", f"/v1/kv/{NAME}", b"1")
    request(port, "PUT", "/v1/agent/service/register", b"not JSON")


def send_dns(port: int) -> None:
    header_with_one_question = bytes([0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0])
    type_a_and_class_in = bytes([0, 1, 0, 1])
    with socket.socket(type=socket.SOCK_DGRAM) as connection:
        connection.settimeout(TIMEOUT_SECONDS)
        for name in (b"\x06consul\x07service\x06consul\0", b"\x07example\x03com\0"):
            connection.sendto(header_with_one_question + name + type_a_and_class_in, ("127.0.0.1", port))
            connection.recv(512)


def archive_coordinator(port: int) -> None:
    """Runs an archiver until the coordinator knows a recoverable point."""

    def has_point() -> bool:
        return succeed(port, "GET", "/v1/archive/status").json()["newest_point_ms"] is not None

    if has_point():
        return
    with tempfile.TemporaryDirectory() as archive:
        command = ["quartet-backup", "run", f"--endpoint=127.0.0.1:{port}", f"--to={archive}"]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as archiver:
            try:
                wait_until("the archiver reports a recoverable point", has_point)
            finally:
                archiver.terminate()


def main() -> None:
    offset = int(sys.argv[1])
    send_kafka(9092 + offset)
    send_amqp(5672 + offset)
    send_nats(4222 + offset, 7070 + offset)
    send_sqs(7070 + offset)
    send_durable_streams(7070 + offset)
    send_redis(6379 + offset)
    send_etcd_grpc(2379 + offset)
    send_etcd_json(2379 + offset)
    send_consul(8500 + offset)
    send_dns(8600 + offset)
    archive_coordinator(2379 + offset)


if __name__ == "__main__":
    main()
