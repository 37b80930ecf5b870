"""Closed-loop load: for each protocol of a service, one client that starts at each node."""

import random
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from qa.servers import wait_until

from .cluster import Cluster
from .history import Attempt, History, describe_error
from .protocols import CLIENTS
from .protocols.client import Client

RETRY_SECONDS = 0.05
WARM_UP_OPERATIONS = 3


class Driver:
    """Runs the operations of one client in a thread, and records each attempt."""

    def __init__(self, client: Client, think_seconds: float) -> None:
        self.client = client
        self.think_seconds = think_seconds
        self.attempts: list[Attempt] = []
        self.is_connected = False
        self.must_return_home = False
        self.stopped = threading.Event()
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        while not self.stopped.is_set():
            if self.must_return_home:
                self.move_to(self.client.home)
                self.must_return_home = False
            node = self.client.connected_node()
            started = time.monotonic()
            error = self.operate()
            self.attempts.append(Attempt(started, time.monotonic(), error, node.name if node else None))
            if error is not None and not self.client.fails_over:
                self.move_to(self.client.position + 1)
            # The jitter keeps the clients from running in lockstep.
            self.stopped.wait(RETRY_SECONDS if error else self.think_seconds * random.uniform(0.5, 1.5))

    def operate(self) -> str | None:
        try:
            if not self.is_connected:
                self.client.connect()
                self.is_connected = True
            self.client.sequence += 1
            self.client.write()
            if self.client.reads:
                self.client.read()
        except Exception as error:
            return describe_error(error)
        return None

    def move_to(self, position: int) -> None:
        if self.is_connected:
            # Each library has its own errors for closing a broken connection.
            with suppress(Exception):
                self.client.close()
        self.is_connected = False
        self.client.position = position

    def history(self, since: float) -> History:
        return History([attempt for attempt in self.attempts if attempt.ended > since], since, time.monotonic())

    def await_successes(self, since: float) -> None:
        def is_working() -> bool:
            latest = self.history(since).attempts[-WARM_UP_OPERATIONS:]
            return sum(attempt.error is None for attempt in latest) == WARM_UP_OPERATIONS

        try:
            wait_until(f"the client {self.client} works", is_working)
        except TimeoutError as timeout:
            raise TimeoutError(f"{timeout}; its last attempts: {self.attempts[-2:]}") from None


class Load:
    def __init__(self, drivers: list[Driver]) -> None:
        self.drivers = drivers

    def await_successes(self) -> None:
        since = time.monotonic()
        for driver in self.drivers:
            driver.await_successes(since)

    def spread_over_nodes(self) -> None:
        """Reconnects the clients to their first nodes. Otherwise a node would have no clients after its fault."""
        for driver in self.drivers:
            driver.must_return_home = driver.client.connected_node() is not None
        self.await_successes()

    def histories(self, since: float) -> dict[Client, History]:
        return {driver.client: driver.history(since) for driver in self.drivers}


@contextmanager
def loading(cluster: Cluster, think_seconds: float, *, reads: bool = True) -> Iterator[Load]:
    kinds = [kind for kind in CLIENTS[cluster.service] if reads or kind.measures_writes]
    clients = [kind(cluster, home, reads=reads) for kind in kinds for home in range(len(cluster.nodes))]
    for client in clients:
        client.prepare()
    load = Load([Driver(client, think_seconds) for client in clients])
    try:
        load.await_successes()
        cluster.await_redundancy()
        yield load
    finally:
        for driver in load.drivers:
            driver.stopped.set()
