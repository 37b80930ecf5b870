"""NATS with nats-py."""

import asyncio
import threading
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import nats

from ..cluster import Cluster, Node
from .client import FAN_OUT_TIMEOUT_SECONDS, TIMEOUT_SECONDS, Client, Deliver, spread

TOPIC = "/v1/topics/nats"


@cache
def event_loop() -> asyncio.AbstractEventLoop:
    """The loop keeps running between operations, so that the library notices a closed connection immediately."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop


def run[T](call: Coroutine[Any, Any, T]) -> T:
    return asyncio.run_coroutine_threadsafe(call, event_loop()).result()


async def ignore(_error: Exception) -> None:
    """Replaces the library's logging of the errors after which it reconnects."""


def connect(cluster: Cluster, nodes: list[Node]) -> Any:
    servers = [f"nats://{node.address('nats')}" for node in nodes]
    return run(nats.connect(servers, token=cluster.token, dont_randomize=True, error_cb=ignore))


class Capture(Client):
    """Acknowledged publishes to a subject that a topic captures. The library leaves a broker only if it disconnects."""

    protocol = "NATS"
    fails_over = True
    connection: Any = None
    latest_node: Node | None = None

    def connected_node(self) -> Node:
        if self.connection is not None and (url := self.connection.connected_url):
            self.latest_node = self.node_at(url.hostname)
        return self.latest_node or self.nodes[0]

    def prepare(self) -> None:
        # The first call must not race with those of other threads.
        event_loop()
        self.nodes[0].admin.call("PUT", TOPIC, {})
        self.nodes[0].admin.call("PUT", f"{TOPIC}/capture", {"subjects": ["captured.*"]})

    def connect(self) -> None:
        self.connection = connect(self.cluster, self.nodes)
        self.jetstream = self.connection.jetstream(timeout=TIMEOUT_SECONDS)

    def write(self) -> None:
        headers = {"Nats-Msg-Id": f"{self.name}-{self.sequence}"}
        run(self.jetstream.publish(f"captured.{self.name}", self.value, headers=headers))

    def close(self) -> None:
        run(self.connection.close())


@contextmanager
def fan_out(cluster: Cluster, count: int) -> Iterator[Deliver]:
    connections = [connect(cluster, [node]) for node in spread(cluster, count)]
    subscriptions = [run(connection.subscribe("fan-out")) for connection in connections]
    for connection in connections:
        run(connection.flush())

    def deliver(payload: bytes) -> Iterator[bool]:
        run(connections[0].publish("fan-out", payload))
        for subscription in subscriptions:
            yield run(subscription.next_msg(FAN_OUT_TIMEOUT_SECONDS)).data == payload

    try:
        yield deliver
    finally:
        for connection in connections:
            run(connection.close())
