"""etcd's gRPC API with grpcio and the generated stubs."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import grpc
from pyetcd import etcdrpc

from ..cluster import HTTP_PORT, Cluster, Node
from .client import FAN_OUT_TIMEOUT_SECONDS, TIMEOUT_SECONDS, Client, Deliver, spread


def open_channel(node: Node) -> grpc.Channel:
    """Each channel has a connection of its own."""
    return grpc.insecure_channel(f"{node.host.address}:{HTTP_PORT}", [("grpc.use_local_subchannel_pool", 1)])


def call_options(cluster: Cluster, timeout_seconds: float) -> dict[str, Any]:
    return {"metadata": list(cluster.headers.items()), "timeout": timeout_seconds}


class Keys(Client):
    """grpcio stays with a member that is connected but fails its calls, so the driver chooses the member."""

    protocol = "etcd gRPC"

    def connect(self) -> None:
        self.channel = open_channel(self.nodes[0])
        self.keys = etcdrpc.KVStub(self.channel)
        self.options = call_options(self.cluster, TIMEOUT_SECONDS)

    def write(self) -> None:
        self.keys.Put(etcdrpc.PutRequest(key=self.name.encode(), value=self.value), **self.options)

    def read(self) -> None:
        self.keys.Range(etcdrpc.RangeRequest(key=self.name.encode()), **self.options)

    def close(self) -> None:
        self.channel.close()


@contextmanager
def fan_out(cluster: Cluster, count: int) -> Iterator[Deliver]:
    # The deadline of a watch also covers the creation of the others.
    options = call_options(cluster, 2 * FAN_OUT_TIMEOUT_SECONDS)
    has_ended = threading.Event()

    def requests() -> Iterator[Any]:
        yield etcdrpc.WatchRequest(create_request=etcdrpc.WatchCreateRequest(key=b"fan-out"))
        has_ended.wait()

    with ExitStack() as stack:
        stack.callback(has_ended.set)
        channels = [stack.enter_context(open_channel(node)) for node in spread(cluster, count)]
        watches = [etcdrpc.WatchStub(channel).Watch(requests(), **options) for channel in channels]
        for watch in watches:
            next(watch)

        def deliver(payload: bytes) -> Iterator[bool]:
            etcdrpc.KVStub(channels[0]).Put(etcdrpc.PutRequest(key=b"fan-out", value=payload), **options)
            for watch in watches:
                yield next(watch).events[0].kv.value == payload

        yield deliver
