"""Consul's HTTP API with py-consul, and its DNS interface with dnspython."""

import time

import consul
import dns.resolver

from ..cluster import PORTS
from .client import TIMEOUT_SECONDS, Client

FIRST_PORT = 1024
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
