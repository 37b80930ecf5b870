"""The coordinator's native API."""

from collections.abc import Iterator

from ..load import Reader
from .rest import RestWorkload


class Keys(RestWorkload):
    """Puts with idempotency keys, and watches."""

    def write(self, address: str, number: int) -> None:
        url = self.url(address, f"/v1/kv/{self.key(number)}")
        self.http.put(url, content=str(number), headers=self.idempotency_key(number))

    def read(self, reader: Reader) -> Iterator[int]:
        for event in self.read_events(reader, f"/v1/watch?prefix={self.name}/&from_revision=1"):
            # A bookmark has no key.
            if "key" in event:
                yield int(event["value"])

    def read_stored(self, address: str, count: int) -> list[int]:
        return [int(item["value"]) for item in self.read_pages(address, f"/v1/kv?prefix={self.name}/", "kvs")]
