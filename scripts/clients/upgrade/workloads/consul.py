"""Consul's HTTP API with py-consul, and its DNS interface with dnspython."""

from collections.abc import Iterator, Sequence

import consul
import dns.exception
import dns.message
import dns.query
import requests

from ..load import REQUEST_TIMEOUT_SECONDS, Reader, Workload

SESSION_SECONDS = 600
DNS_TIMEOUT_SECONDS = 2
FIRST_PORT = 1024


class ConsulWorkload(Workload):
    transient_errors: tuple[type[Exception], ...] = (consul.ConsulException, requests.RequestException)

    def prepare(self) -> None:
        self.clients = {address: self.connect(address) for address in self.addresses}

    def connect(self, address: str) -> consul.Consul:
        host, port = address.split(":")
        return consul.Consul(host, int(port), token=self.token, connections_timeout=REQUEST_TIMEOUT_SECONDS)


class Keys(ConsulWorkload):
    """Keys that end with their session, renewals of that session, and blocking queries."""

    def prepare(self) -> None:
        super().prepare()
        self.session = self.clients[self.addresses[0]].session.create(behavior="delete", ttl=SESSION_SECONDS)

    def write(self, address: str, number: int) -> None:
        client = self.clients[address]
        client.session.renew(self.session)
        if not client.kv.put(self.key(number), str(number), acquire=self.session):
            raise AssertionError(f"the session cannot acquire {self.key(number)}")

    def read(self, reader: Reader) -> Iterator[int]:
        client = self.clients[reader.address]
        index = None
        while True:
            index, item = client.kv.get(self.key(len(reader.received)), index=index, wait="5s")
            if item is not None:
                yield int(item["Value"])
                index = None

    def read_stored(self, address: str, count: int) -> list[int]:
        _, items = self.clients[address].kv.get(f"{self.name}/", recurse=True)
        return [int(item["Value"]) for item in sorted(items, key=lambda item: item["CreateIndex"])]


class Services(ConsulWorkload):
    """Registers an instance whose tag and port stand for the number, and resolves its SRV record."""

    transient_errors = (*ConsulWorkload.transient_errors, dns.exception.Timeout, ConnectionError)

    def __init__(self, name: str, addresses: Sequence[str], token: str, dns_servers: Sequence[str]) -> None:
        super().__init__(name, addresses, token)
        self.dns_servers = dict(zip(addresses, dns_servers, strict=True))

    def write(self, address: str, number: int) -> None:
        tag = f"n{number}"
        self.clients[address].agent.service.register(self.name, tag, "127.0.0.1", FIRST_PORT + number, tags=[tag])

    def read(self, reader: Reader) -> Iterator[int]:
        host, port = self.dns_servers[reader.address].split(":")
        while True:
            query = dns.message.make_query(f"n{len(reader.received)}.{self.name}.service.consul", "SRV")
            response = dns.query.udp(query, host, DNS_TIMEOUT_SECONDS, int(port))
            if not response.answer:
                return
            for record in response.answer[0]:
                yield record.port - FIRST_PORT

    def read_stored(self, address: str, count: int) -> list[int]:
        _, instances = self.clients[address].health.service(self.name, passing=True)
        return sorted(instance["Service"]["Port"] - FIRST_PORT for instance in instances)
