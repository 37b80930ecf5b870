"""Comparisons that need several hosts or many instances."""

from collections.abc import Iterator

from .choices import Choices
from .client import Client
from .compare import Difference
from .messages import Request, Response
from .query_requests import QueryRequests
from .registry_requests import SERVICES, RegistryRequests
from .runner import Round

HOST_ACTIONS_PER_SEED = 150
INSTANCE_COUNTS = (1, 3, 4, 29, 30, 100, 500)
BUFFER_SIZES = (512, 1024, 1220, 1232, 1280, 1400, 1452, 4096, 8192, 16384)
"""The EDNS buffer sizes that resolvers and proxies offer."""


def compare_hosts(hosts: list[Round], seeds: range) -> Iterator[Difference]:
    """Each host registers the same IDs: with its own Consul agent, and with the coordinator from its own address."""
    choices = Choices(f"{seeds.start}/hosts")
    registry, queries = RegistryRequests(choices, has_host_nodes=True), QueryRequests(choices)
    actions = [
        *[registry.register_service, registry.update_check] * 3,
        *(registry.deregister_service, registry.register_check, registry.deregister_check, registry.maintenance),
    ]
    for _ in range(HOST_ACTIONS_PER_SEED * len(seeds)):
        host, observer = choices.choice(hosts), choices.choice(hosts)
        for request in choices.choice(actions)():
            yield from host.exchange(request)[2]
        host.consul.wait_for_catalog()
        for request in [*queries.agent(), Request("GET", "health/service", choices.choice(SERVICES))]:
            yield from observer.exchange(request)[2]


def compare_sizes(servers: Round) -> Iterator[Difference]:
    """Compares the instances, and the number of DNS answers at each buffer size, while a service grows."""
    for number in range(1, max(INSTANCE_COUNTS) + 1):
        address = f"127.1.{number // 250}.{number % 250 + 1}"
        body = {"Node": f"node-{number}", "Address": address, "Service": {"Service": "large", "Port": 80}}
        yield from servers.exchange(Request("PUT", "catalog/register", body=body))[2]
        if number not in INSTANCE_COUNTS:
            continue
        yield from servers.exchange(Request("GET", "health/service", "large"))[2]
        transports = [("udp", None), ("tcp", None), *(("edns", str(size)) for size in BUFFER_SIZES)]
        for record_type in ("A", "SRV"):
            for transport in transports:
                request = Request("DNS", record_type, "large.service.consul.", (transport,))
                servers.compared += 1
                yield from compare_answer_counts(request, servers.consul, servers.candidate)


def compare_answer_counts(request: Request, consul: Client, candidate: Client) -> Iterator[Difference]:
    def summary(response: Response) -> list[object]:
        return [response.status, response.body["flags"], len(response.body["answer"])]

    expected, actual = consul.send(request), candidate.send(request)
    # The answers are shuffled and differ in length, and Consul does not count its EDNS record.
    tolerance = 1 if len(expected.body["answer"]) > 4 else 0
    is_close = abs(len(expected.body["answer"]) - len(actual.body["answer"])) <= tolerance
    if not is_close or summary(expected)[:2] != summary(actual)[:2]:
        yield Difference(request, "status, flags and number of answers", summary(expected), summary(actual))
