"""The Durable Streams protocol."""

from collections.abc import Iterator

import durable_streams

from ..load import Reader
from .rest import RestWorkload


class Stream(RestWorkload):
    """Appends of an idempotent producer, and live reads with the protocol's Python client."""

    def prepare(self) -> None:
        self.path = f"/streams/{self.name}"
        self.http.put(self.url(self.addresses[0], self.path), headers={"content-type": "application/json"})

    def write(self, address: str, number: int) -> None:
        # The Python client has no idempotent producer.
        producer = {"producer-id": "writer", "producer-epoch": "0", "producer-seq": str(number)}
        self.http.post(self.url(address, self.path), json=number, headers=producer)

    def read(self, reader: Reader) -> Iterator[int]:
        url = self.url(reader.address, self.path)
        with durable_streams.stream(url, offset=reader.position or "-1", live="sse", client=self.http) as response:
            for event in response.iter_events("json"):
                reader.position = event.next_offset
                yield from event.data
