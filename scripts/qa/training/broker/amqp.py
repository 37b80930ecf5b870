"""AMQP 0-9-1: publishes with confirms, and consumers that acknowledge each delivery."""

import struct

from qa.compatibility.protocols import amqp
from qa.compatibility.protocols.amqp import RESERVED_SHORT, FrameType, Method, bits, long_string, short_string, table
from qa.launcher import Process

from .. import payloads
from ..driver import Client, expect, next_turn
from ..plan import Load

BASIC_QOS = struct.pack(">HH", amqp.BASIC_CLASS, 10)
BASIC_CONSUME = struct.pack(">HH", amqp.BASIC_CLASS, 20)
BASIC_DELIVER = struct.pack(">HH", amqp.BASIC_CLASS, 60)
CONFIRM = struct.Struct(">4xQ?")
PREFETCH = 50
EXCHANGE = "orders"
CONSUMER_TAG = "worker"
PROPERTIES = (
    amqp.properties("application/json", {}),
    amqp.properties("application/json", {"task": "billing.charge", "retries": 0, "urgent": False}),
)


def frame(kind: FrameType, payload: bytes) -> bytes:
    return amqp.FRAME_HEADER.pack(kind, amqp.CHANNEL, len(payload)) + payload + amqp.FRAME_END


class Channel(amqp.Channel):
    """Adds authentication with a token, pipelined publishes and consumers."""

    def __init__(self, client: Client, node: Process) -> None:
        super().__init__(client.connect(node.port("amqp.listen")))
        client.resources.enter_context(self.input)
        self.password = client.cluster.token or "guest"
        self.published = 0
        self.confirmed = 0
        self.open("/")

    def send(self, method: Method, arguments: bytes, channel: int = amqp.CHANNEL) -> None:
        if method is Method.CONNECTION_START_OK:
            credentials = long_string(f"\0guest\0{self.password}".encode())
            arguments = table({}) + short_string("PLAIN") + credentials + short_string("en_US")
        super().send(method, arguments, channel)

    def publish_all(self, exchange: str, key: str, properties: bytes, bodies: list[bytes]) -> None:
        arguments = RESERVED_SHORT + short_string(exchange) + short_string(key) + bits(False)
        frames = []
        for body in bodies:
            frames.append(frame(FrameType.METHOD, Method.BASIC_PUBLISH.prefix() + arguments))
            frames.append(frame(FrameType.HEADER, struct.pack(">HHQ", amqp.BASIC_CLASS, 0, len(body)) + properties))
            frames.append(frame(FrameType.BODY, body))
        self.connection.sendall(b"".join(frames))
        self.published += len(bodies)

    def read_confirms(self) -> None:
        while self.confirmed < self.published:
            payload = self.read_method()
            expect("the method of a confirm", payload[:4], Method.BASIC_ACK.prefix())
            tag, is_multiple = CONFIRM.unpack(payload)
            self.confirmed = tag if is_multiple else self.confirmed + 1

    def consume(self, queue: str) -> None:
        prefetch_bytes = 0
        self.send_frame(FrameType.METHOD, BASIC_QOS + struct.pack(">IH?", prefetch_bytes, PREFETCH, False))
        self.read_method()
        arguments = RESERVED_SHORT + short_string(queue) + short_string(CONSUMER_TAG) + bits(False) + table({})
        self.send_frame(FrameType.METHOD, BASIC_CONSUME + arguments)
        self.read_method()

    def acknowledge_delivery(self) -> bytes:
        """Returns the body of the next delivery, which must fit into one frame."""
        method = self.read_method()
        expect("the method of a delivery", method[:4], BASIC_DELIVER)
        _consumer_tag, fields = amqp.split_short_string(method[4:])
        delivery_tag = fields[:8]
        _content_header = self.read_frame()
        body = self.read_frame()
        self.send(Method.BASIC_ACK, delivery_tag + bits(False))
        return body


async def messages(client: Client) -> None:
    publisher = Channel(client, client.node())
    consumer = Channel(client, client.node(1))
    queue = client.name
    consumer.declare_queue(queue)
    consumer.consume(queue)
    publisher.declare_exchange(EXCHANGE, "topic")
    publisher.bind(Method.QUEUE_BIND, queue, EXCHANGE, f"{queue}.*.paid", {})
    for number in client.rounds:
        count = client.random.randint(2, 24) if number % 2 else 1
        bodies = [payloads.document(client.random) for _ in range(count)]
        properties = client.random.choice(PROPERTIES)
        if number % 3 == 0:
            publisher.publish_all(EXCHANGE, f"{queue}.eu.paid", properties, bodies)
        else:
            publisher.publish_all("", queue, properties, bodies)
        await next_turn()
        publisher.read_confirms()
        expect("the delivered bodies", [consumer.acknowledge_delivery() for _ in bodies], bodies)
    publisher.close()
    consumer.close()


LOADS = [Load("amqp", messages, 3_000, clients=8)]
