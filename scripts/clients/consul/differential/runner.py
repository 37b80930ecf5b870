"""Sends a workload to both servers and collects the differences."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import count

from . import workload
from .accepted import accepted_statuses
from .client import Client
from .compare import Difference, compare
from .indexes import KeyIndexes, Watch
from .messages import Request, Response
from .session_requests import LOCK_DELAY_SECONDS

ROUND_ATTEMPTS = 3
WRITES_PER_COMPACTION = 10
COMPACTION = Request("POST", "compact", is_no_op=True)

Mutation = Callable[[Client, Request], Response]
"""Sends a request to the candidate. `mutants` replaces it to inject bugs."""


@dataclass
class Finding:
    difference: Difference
    writes: list[Request]
    """The round's writes up to the difference."""


class Round:
    """A sequence of requests that starts from empty servers."""

    def __init__(self, consul: Client, candidate: Client, send: Mutation) -> None:
        self.consul = consul
        self.candidate = candidate
        self.send = send
        self.key_indexes = KeyIndexes()
        self.writes: list[Request] = []
        self.compared = 0

    def run(self, load: workload.Workload) -> Iterator[Difference]:
        self.consul.reset()
        self.candidate.reset()
        watches = [Watch(self.candidate, query) for query in load.watched]
        try:
            yield from self.observe(watches, None)
            for request in load.requests:
                is_write = request.method not in ("GET", "DNS")
                if is_write:
                    self.writes.append(request)
                expected, actual, differences = self.exchange(request)
                yield from differences
                if not is_write:
                    continue
                if has_succeeded(expected) != has_succeeded(actual) and differences:
                    # The states have diverged, so further differences would be consequences of this one.
                    return
                if request.endpoint.startswith("agent/"):
                    self.consul.wait_for_catalog()
                    self.candidate.wait_for_catalog()
                yield from self.observe(watches, request)
                if len(self.writes) % WRITES_PER_COMPACTION == 0 and not self.candidate.is_consul:
                    self.candidate.compact()
                    yield from self.observe(watches, COMPACTION)
        finally:
            for watch in watches:
                watch.waiter.close()

    def exchange(self, request: Request) -> tuple[Response, Response, list[Difference]]:
        agent_ids: set[str] = set()
        if request.endpoint.startswith("agent/") and request.endpoint.endswith("/deregister"):
            agent_ids = {*self.consul.get("agent/services"), *self.consul.get("agent/checks")}
        expected, actual = self.consul.send(request), self.send(self.candidate, request)
        self.compared += 1
        statuses = {expected.status} if self.candidate.is_consul else accepted_statuses(request, expected, agent_ids)
        differences = [*compare(request, expected, actual, statuses)]
        return expected, actual, differences or [*self.key_indexes.observe(request, expected, actual)]

    def observe(self, watches: list[Watch], write: Request | None) -> Iterator[Difference]:
        for watch in watches:
            _, actual, differences = self.exchange(watch.query)
            yield from differences
            # Consul's own indexes can decrease, for example for a removed node or below a deleted prefix.
            if not self.candidate.is_consul or watch is watches[0]:
                yield from watch.observe(actual, write)


def has_succeeded(response: Response) -> bool:
    return response.status == 200 and response.body is not False


class Runner:
    def __init__(self, consul: Client, candidate: Client) -> None:
        self.consul = consul
        self.candidate = candidate
        self.compared = 0
        # Lock delays outlive their keys, so no two rounds share a key.
        self.prefixes = (f"round-{number}/" for number in count())

    def run_seed(self, seed: int, send: Mutation = Client.send) -> Iterator[Finding]:
        for number in range(workload.ROUNDS):
            yield from self.run_round(seed, number, send)

    def run_round(self, seed: int, number: int, send: Mutation) -> Iterator[Finding]:
        """Restarts a round that differs after a lock delay may have ended, which happens only on a stalled machine."""
        for attempt in range(1, ROUND_ATTEMPTS + 1):
            current = Round(self.consul, self.candidate, send)
            deadline = time.monotonic() + LOCK_DELAY_SECONDS
            for difference in current.run(workload.generate(seed, number, next(self.prefixes))):
                if time.monotonic() > deadline and attempt < ROUND_ATTEMPTS:
                    break
                yield Finding(difference, list(current.writes))
            else:
                self.compared += current.compared
                return
