"""Consul's HTTP API with py-consul, and its DNS interface with dnspython."""

import time
from contextlib import AbstractContextManager
from typing import Any

import consul
import dns.resolver

from ..cluster import PORTS, Cluster, Node
from .client import FAN_OUT_TIMEOUT_SECONDS, TIMEOUT_SECONDS, Client, Deliver, long_polls

FIRST_PORT = 1024
MAX_VALUE_BYTES = 512 << 10
POLL_SECONDS = 0.02
# A stopped node does not reject a datagram in a way that dnspython notices, so each lookup waits this long for it.
NAMESERVER_TIMEOUT_SECONDS = 0.2


class Keys(Client):
    protocol = "Consul HTTP"

    def connect(self) -> None:
        self.consul = consul.Consul(
            self.nodes[0].host.address, PORTS["consul"], token=self.cluster.token, connections_timeout=TIMEOUT_SECONDS
        )

    def write(self) -> None:
        self.consul.kv.put(self.name, self.value)

    def read(self) -> None:
        self.consul.kv.get(self.name)

    def close(self) -> None:
        self.consul.http.session.close()


class Lookups(Keys):
    """Registers an instance with a new port, and waits until DNS returns that port.

    The order of the name servers is fixed, because a resolver cannot tell that a response is stale.
    """

    protocol = "Consul DNS"
    measures_writes = False

    def prepare(self) -> None:
        self.resolver = dns.resolver.Resolver(configure=False)
        self.resolver.port = PORTS["dns"]
        self.resolver.nameservers = [node.host.address for node in self.nodes]
        self.resolver.timeout = NAMESERVER_TIMEOUT_SECONDS

    def write(self) -> None:
        self.port = FIRST_PORT + self.sequence
        self.consul.agent.service.register(self.name, self.name, "127.0.0.1", self.port)

    def read(self) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            answer = self.resolver.resolve(f"{self.name}.service.consul.", "SRV", lifetime=TIMEOUT_SECONDS)
            if any(record.port == self.port for record in answer):
                return
            if time.monotonic() > deadline:
                raise TimeoutError(f"{answer.nameserver} keeps returning a stale record")
            time.sleep(POLL_SECONDS)


def fan_out(cluster: Cluster, count: int) -> AbstractContextManager[Deliver]:
    """Blocks on one key, and on its prefix in turn. The value is as much of the payload as Consul allows."""

    def keys(node: Node) -> Any:
        return consul.Consul(node.host.address, PORTS["consul"], token=cluster.token).kv

    def publish(payload: bytes) -> bytes:
        value = payload[:MAX_VALUE_BYTES]
        keys(cluster.nodes[0]).put("fan-out", value)
        return value

    def poll(number: int, node: Node) -> bytes:
        is_prefix = number % 2 == 0
        _, found = keys(node).get("fan-out", index=index, recurse=is_prefix, wait=f"{FAN_OUT_TIMEOUT_SECONDS}s")
        entry = found[0] if is_prefix else found
        return bytes(entry["Value"])

    publish(b"first")
    index, _ = keys(cluster.nodes[0]).get("fan-out")
    return long_polls(cluster, count, poll, publish)
