"""The Durable Streams protocol with its Python client."""

from contextlib import AbstractContextManager

import durable_streams

from ..cluster import Cluster
from . import rest
from .client import TIMEOUT_SECONDS, Deliver

PATH = "/streams/events"
CONTENT_TYPE = "text/plain"


def create_stream(cluster: Cluster) -> None:
    cluster.nodes[0].admin.call("PUT", PATH, headers={"content-type": CONTENT_TYPE})


class Stream(rest.Writer):
    protocol = "Durable Streams"
    offset = "-1"

    def prepare(self) -> None:
        create_stream(self.cluster)

    def connect(self) -> None:
        super().connect()
        self.url = self.nodes[0].url + PATH
        self.options = {"client": self.http, "timeout": TIMEOUT_SECONDS}
        self.stream = durable_streams.DurableStream(self.url, content_type=CONTENT_TYPE, **self.options)

    def write(self) -> None:
        self.stream.append(self.value)

    def read(self) -> None:
        with durable_streams.stream(self.url, offset=self.offset, live=False, **self.options) as response:
            response.read_bytes()
            self.offset = response.offset


def fan_out(cluster: Cluster, count: int) -> AbstractContextManager[Deliver]:
    create_stream(cluster)
    return rest.fan_out_events(cluster, [f"{PATH}?offset=-1&live=sse"] * count, ("POST", PATH))
