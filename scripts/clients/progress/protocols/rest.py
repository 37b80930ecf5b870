"""The native HTTP APIs with httpx."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

import httpx
from qa.growth.client import concurrently

from ..cluster import TOPIC, Cluster
from .client import FAN_OUT_TIMEOUT_SECONDS, TIMEOUT_SECONDS, Client, Deliver, spread

EVENT_STREAMS = {
    "broker": f"{TOPIC}/messages",
    "coordinator": "/v1/watch?prefix=fan-out",
    "replica": "/v1/changes?prefix=fan-out",
}
# Creating a context takes so long that it would show as a pause after each reconnect.
SSL_CONTEXT = httpx.create_ssl_context()


class StatusError(Exception):
    """A response whose status is not a success."""


def check_status(response: httpx.Response) -> None:
    if not response.is_success:
        raise StatusError(f"{response.status_code} {response.read().decode()}")


def http_client(cluster: Cluster, timeout_seconds: float) -> httpx.Client:
    return httpx.Client(
        headers=cluster.headers,
        timeout=timeout_seconds,
        event_hooks={"response": [check_status]},
        limits=httpx.Limits(max_connections=None),
        verify=SSL_CONTEXT,
    )


class Writer(Client):
    protocol = "REST"

    def connect(self) -> None:
        self.http = http_client(self.cluster, TIMEOUT_SECONDS)

    def write(self) -> None:
        method, path = self.cluster.write_request(self.name)
        self.http.request(method, self.nodes[0].url + path, content=self.value)

    def close(self) -> None:
        self.http.close()


class Keys(Writer):
    def read(self) -> None:
        self.http.get(f"{self.nodes[0].url}/v1/kv/{self.name}")


@contextmanager
def fan_out_events(cluster: Cluster, paths: list[str], request: tuple[str, str]) -> Iterator[Deliver]:
    """Opens streams of server-sent events. `request` has the method and the path that publish to them."""
    with http_client(cluster, FAN_OUT_TIMEOUT_SECONDS) as http, ExitStack() as stack:
        streams = [
            stack.enter_context(http.stream("GET", node.url + path, headers={"accept": "text/event-stream"}))
            for node, path in zip(spread(cluster, len(paths)), paths, strict=True)
        ]

        def deliver(payload: bytes) -> Iterator[bool]:
            method, path = request
            http.request(method, cluster.nodes[0].url + path, content=payload, headers={"content-type": "text/plain"})
            for stream in streams:
                yield receives(stream, payload)

        yield deliver


def receives(stream: httpx.Response, payload: bytes) -> bool:
    received = bytearray()
    for chunk in stream.iter_bytes():
        received += chunk
        if payload in received:
            return True
        if len(received) > len(payload) and received.endswith(b"\n\n"):
            break
    return False


def fan_out_live(cluster: Cluster, count: int) -> AbstractContextManager[Deliver]:
    return fan_out_events(cluster, ["/v1/live/subscribe/fan-out"] * count, ("POST", "/v1/live/publish/fan-out"))


def fan_out_stored(cluster: Cluster, count: int) -> AbstractContextManager[Deliver]:
    return fan_out_events(cluster, [EVENT_STREAMS[cluster.service]] * count, cluster.write_request("fan-out"))


def fan_out_captured(cluster: Cluster, count: int) -> AbstractContextManager[Deliver]:
    """Streams from queues that all capture one live subject."""
    queues = [f"/v1/queues/fan-out-{number}" for number in range(count)]

    def create(number: int) -> None:
        cluster.nodes[0].admin.call("PUT", queues[number], {})
        cluster.nodes[0].admin.call("PUT", f"{queues[number]}/capture", {"subjects": ["fan-out"]})

    concurrently(count, create)
    return fan_out_events(cluster, [f"{queue}/stream" for queue in queues], ("POST", "/v1/live/publish/fan-out"))
