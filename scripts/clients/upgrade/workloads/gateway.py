"""Routes and calls of the gateway."""

from collections.abc import Sequence

import httpx
from qa.servers import wait_until

from ..history import Guarantee
from . import broker, etcd, replica


class BuiltInRoute(broker.Topic):
    path_prefix = "/broker"


class GrpcRoute(etcd.GrpcKeys):
    """etcd's unary and streaming calls through stored HTTP/2 routes."""

    def __init__(self, name: str, addresses: Sequence[str], token: str, coordinators: Sequence[str]) -> None:
        super().__init__(name, addresses, token)
        self.endpoints = [f"http://{address}" for address in coordinators]

    def prepare(self) -> None:
        with httpx.Client(headers={"authorization": f"Bearer {self.token}"}, trust_env=False) as http:
            for service in ("KV", "Lease", "Watch"):
                match = {"path_prefix": f"/etcdserverpb.{service}"}
                route = {"match": match, "endpoints": self.endpoints, "protocol": "http2"}
                urls = [f"http://{address}/v1/routes/etcd-{service.lower()}" for address in self.addresses]
                http.put(urls[0], json=route).raise_for_status()
                for url in urls:
                    wait_until(f"{url} exists", lambda url=url: http.get(url).is_success)
        super().prepare()


class Calls(replica.Keys):
    """Calls of `kv.put`, and the replica's change feed through the gateway."""

    path_prefix = "/replica"

    def write(self, address: str, number: int) -> None:
        call = {"method": "kv.put", "data": {"key": self.key(number), "value": str(number)}}
        self.http.post(f"http://{address}/v1/rpc", json=call, headers=self.idempotency_key(number))


class AsyncCalls(BuiltInRoute):
    """Asynchronous calls of `topic.publish`. Any gateway may execute a call that another one has stored."""

    guarantee = Guarantee.AT_LEAST_ONCE

    def write(self, address: str, number: int) -> None:
        call = {"method": "topic.publish", "data": {"topic": self.name, "data": number}}
        headers = self.idempotency_key(number) | {"prefer": "respond-async"}
        self.http.post(f"http://{address}/v1/rpc", json=call, headers=headers)

    def read_stored(self, address: str, count: int) -> list[int]:
        messages = self.read_pages(address, f"{self.path}/messages?from=earliest", "messages")
        return [message["data"] for message in messages]
