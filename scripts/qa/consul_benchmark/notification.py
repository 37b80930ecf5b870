"""Measures the time from a write to the responses of the blocking queries that wait for it."""

import asyncio
import math
import random
import time
from dataclasses import dataclass, field

from qa.servers import TIMEOUT_SECONDS

from .catalog import Shape
from .clusters import Server
from .connection import Connection

PAUSE_SECONDS = 0.03
"""Between two changes, so that the woken clients can send their next queries."""


@dataclass
class Notification:
    p99_ms: float
    others_woken: int
    """Responses that did not contain a new change of their service."""
    resident_mib: float
    changes: int


@dataclass
class Change:
    output: str
    """The check's new output, which identifies the change in a response."""
    pending: set[int]
    started: float = field(default_factory=time.perf_counter)
    delivered: asyncio.Event = field(default_factory=asyncio.Event)


class Waiters:
    """Blocking health queries, spread evenly over the services. Each has its own connection."""

    def __init__(self, server: Server, shape: Shape, count: int) -> None:
        self.server = server
        self.shape = shape
        self.count = count
        self.change = Change("", set())
        self.random = random.Random(1)
        self.latencies: list[float] = []
        self.others_woken = 0

    def path(self, waiter: int) -> str:
        return f"/v1/health/service/service-{waiter % self.shape.services}?consistent"

    async def wait(self, waiter: int, connection: Connection, index: str) -> None:
        try:
            while True:
                response = await connection.request("GET", f"{self.path(waiter)}&wait=10m&index={index}")
                index, change = response.headers["x-consul-index"], self.change
                if waiter in change.pending and f'"{change.output}"'.encode() in response.body:
                    self.latencies.append(time.perf_counter() - change.started)
                    change.pending.remove(waiter)
                    if not change.pending:
                        change.delivered.set()
                else:
                    self.others_woken += 1
        finally:
            connection.writer.close()

    async def wait_until_idle(self) -> None:
        """Waits until the server has evaluated all queries for the first time."""
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while True:
                before = self.server.cpu_seconds()
                await asyncio.sleep(0.5)
                if self.server.cpu_seconds() - before < 0.05:
                    return

    async def run(self, connection: Connection, number: int, seconds: int) -> Notification:
        """Changes one check at a time, and waits until all waiters of its service have received the change."""
        self.latencies, self.others_woken, changes = [], 0, 0
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            changes += 1
            service, instance = self.random.randrange(self.shape.services), self.random.randrange(self.shape.instances)
            output = f"change {number}.{changes}"
            body = self.shape.registration(service, instance, "warning", output)
            self.change = Change(output, set(range(service, self.count, self.shape.services)))
            async with asyncio.timeout(TIMEOUT_SECONDS):
                await connection.request("PUT", "/v1/catalog/register", body)
                await self.change.delivered.wait()
            await asyncio.sleep(PAUSE_SECONDS)
        p99 = sorted(self.latencies)[math.ceil(0.99 * len(self.latencies)) - 1]
        return Notification(p99 * 1000, self.others_woken, self.server.resident_mib(), changes)

    async def measure(self, runs: int, seconds: int) -> list[Notification]:
        connection = await Connection.open(self.server.port)
        services = range(self.shape.services)
        indexes = [(await connection.request("GET", self.path(first))).headers["x-consul-index"] for first in services]
        async with asyncio.TaskGroup() as group:
            tasks = []
            for waiter in range(self.count):
                index = indexes[waiter % self.shape.services]
                tasks.append(group.create_task(self.wait(waiter, await Connection.open(self.server.port), index)))
                # A burst of queries could starve the leader of CPU time, and cause an election.
                await asyncio.sleep(0.002)
            await self.wait_until_idle()
            results = [await self.run(connection, number, seconds) for number in range(runs)]
            for task in tasks:
                task.cancel()
        connection.writer.close()
        return results
