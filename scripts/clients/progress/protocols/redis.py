"""The Redis protocol with redis-py."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ..cluster import PORTS, Cluster, Node
from .client import FAN_OUT_TIMEOUT_SECONDS, TIMEOUT_SECONDS, Client, Deliver, spread


class Keys(Client):
    """Finds the primary through Sentinel. The library's retries are off, because they would hide errors."""

    protocol = "Redis"
    fails_over = True
    primary: Any = None

    def connected_node(self) -> Node:
        if self.primary is None or self.primary.connection_pool.master_address is None:
            return self.nodes[0]
        address, _port = self.primary.connection_pool.master_address
        return self.node_at(address)

    def connect(self) -> None:
        options: dict[str, Any] = {"password": self.cluster.token, "socket_timeout": TIMEOUT_SECONDS}
        options["retry"] = Retry(NoBackoff(), 0)
        sentinels = [(node.host.address, PORTS["redis"]) for node in self.nodes]
        self.primary = redis.Sentinel(sentinels, sentinel_kwargs=options, **options).master_for("main")

    def write(self) -> None:
        self.primary.set(self.name, self.value)

    def read(self) -> None:
        self.primary.get(self.name)

    def close(self) -> None:
        self.primary.close()


@contextmanager
def fan_out(cluster: Cluster, count: int) -> Iterator[Deliver]:
    def connect(node: Node) -> Any:
        return redis.Redis(node.host.address, PORTS["redis"], password=cluster.token)

    with ExitStack() as stack:
        subscribers = [stack.enter_context(connect(node).pubsub()) for node in spread(cluster, count)]
        for subscriber in subscribers:
            subscriber.subscribe("fan-out")
            next_message(subscriber)

        def deliver(payload: bytes) -> Iterator[bool]:
            connect(cluster.leader()).publish("fan-out", payload)
            for subscriber in subscribers:
                yield next_message(subscriber)["data"] == payload

        yield deliver


def next_message(subscriber: Any) -> Any:
    message = subscriber.get_message(timeout=FAN_OUT_TIMEOUT_SECONDS)
    if message is None:
        raise TimeoutError("a subscriber has received nothing")
    return message
