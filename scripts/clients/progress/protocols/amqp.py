"""AMQP 0-9-1 with pika."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pika
from qa.growth.client import concurrently

from ..cluster import Cluster, Node
from .client import FAN_OUT_TIMEOUT_SECONDS, TIMEOUT_SECONDS, Client, Deliver

PERSISTENT = pika.BasicProperties(delivery_mode=2)
FAN_OUT_CONNECTIONS = 12
POLL_SECONDS = 0.005


def open_channel(cluster: Cluster, node: Node) -> Any:
    connection = pika.BlockingConnection(pika.URLParameters(f"amqp://guest:{cluster.token}@{node.address('amqp')}"))
    channel = connection.channel()
    channel.confirm_delivery()
    return channel


class Queue(Client):
    """Publishes to its own queue with confirms, and consumes from it. pika has no timeout for a confirm."""

    protocol = "AMQP"

    def prepare(self) -> None:
        # Clients that only write share a queue, so that one of them is at its leader.
        self.queue = self.name if self.reads else "amqp"
        self.connect()
        self.channel.queue_declare(self.queue, durable=True)
        self.close()

    def connect(self) -> None:
        self.channel = open_channel(self.cluster, self.nodes[0])
        self.first_sequence = self.sequence + 1

    def write(self) -> None:
        self.channel.basic_publish("", self.queue, self.value, PERSISTENT, mandatory=True)

    def read(self) -> None:
        for method, _properties, body in self.channel.consume(self.queue, inactivity_timeout=TIMEOUT_SECONDS):
            if method is None:
                break
            self.channel.basic_ack(method.delivery_tag)
            if body == self.value:
                # The consumer of the previous connection may have received the first message of this one.
                if method.redelivered and self.sequence > self.first_sequence:
                    raise AssertionError("a first delivery is flagged as redelivered")
                return
        raise TimeoutError("the consumer has not received a confirmed message")

    def close(self) -> None:
        self.channel.connection.close()


@contextmanager
def fan_out(cluster: Cluster, count: int) -> Iterator[Deliver]:
    """Binds durable queues, each with a consumer, to one exchange."""
    nodes = cluster.nodes
    channels = [open_channel(cluster, nodes[number % len(nodes)]) for number in range(FAN_OUT_CONNECTIONS)]
    bodies: dict[int, bytes] = {}

    def declare(number: int) -> None:
        def on_message(channel: Any, method: Any, _properties: Any, body: bytes) -> None:
            bodies[number] = body
            channel.basic_ack(method.delivery_tag)

        queue = f"fan-out-{number}"
        channel = channels[number % len(channels)]
        channel.queue_declare(queue, durable=True)
        channel.queue_bind(queue, "amq.fanout")
        channel.basic_consume(queue, on_message)

    def deliver(payload: bytes) -> Iterator[bool]:
        open_channel(cluster, nodes[0]).basic_publish("amq.fanout", "", payload, PERSISTENT)
        for number in range(count):
            deadline = time.monotonic() + FAN_OUT_TIMEOUT_SECONDS
            while number not in bodies:
                if time.monotonic() > deadline:
                    raise TimeoutError(f"queue {number} has not delivered the message")
                for channel in channels:
                    channel.connection.process_data_events(POLL_SECONDS)
            yield bodies.pop(number) == payload

    # Each thread gets the numbers of one channel, because pika is not thread-safe.
    concurrently(count, declare, threads=len(channels))
    yield deliver
