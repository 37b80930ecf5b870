"""The replica's native API and its Redis listener."""

from collections.abc import Iterator

import redis
from clients.redis_checks.cluster import find_primary

from ..history import Guarantee
from ..load import REQUEST_TIMEOUT_SECONDS, Reader, Workload
from .rest import RestWorkload


class Keys(RestWorkload):
    """Puts with idempotency keys, and the change feed."""

    def write(self, address: str, number: int) -> None:
        url = self.url(address, f"/v1/kv/{self.key(number)}")
        self.http.put(url, content=str(number), headers=self.idempotency_key(number))

    def read(self, reader: Reader) -> Iterator[int]:
        for event in self.read_events(reader, f"/v1/changes?prefix={self.name}/&from=0:0"):
            for change in event["changes"]:
                yield int(change["value"])

    def read_stored(self, address: str, count: int) -> list[int]:
        items = self.read_pages(address, f"/v1/kv?prefix={self.name}/&consistency=strong", "items")
        return [int(item["value"]) for item in items]


class ShardedKeys(Keys):
    """The groups have no common change feed. Instead, a strong read on each node must find each acknowledged key."""

    acknowledged = 0

    def write(self, address: str, number: int) -> None:
        super().write(address, number)
        self.acknowledged = number + 1

    def read(self, reader: Reader) -> Iterator[int]:
        for number in range(len(reader.received), self.acknowledged):
            yield int(self.http.get(self.url(reader.address, f"/v1/kv/{self.key(number)}?consistency=strong")).text)


class RedisList(Workload):
    """redis-py appends to a list on the primary, which it finds through Sentinel, and reads the list on each node."""

    # The retry of an RPUSH whose outcome is unknown may append the number again.
    guarantee = Guarantee.AT_LEAST_ONCE_IN_ORDER
    transient_errors = (redis.RedisError,)

    def prepare(self) -> None:
        self.clients = {
            address: redis.Redis.from_url(f"redis://:{self.token}@{address}", socket_timeout=REQUEST_TIMEOUT_SECONDS)
            for address in self.addresses
        }
        sentinels = [(host, int(port)) for host, port in (address.split(":") for address in self.addresses)]
        self.primary = find_primary(sentinels, self.token)

    def write(self, address: str, number: int) -> None:
        self.primary.rpush(self.name, number)

    def read(self, reader: Reader) -> Iterator[int]:
        return map(int, self.clients[reader.address].lrange(self.name, len(reader.received), -1))
