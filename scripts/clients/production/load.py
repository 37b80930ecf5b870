"""Load from a client of each protocol. Every round connects again, and no round may fail."""

import itertools
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from .hosts import NAMES, eventually
from .protocols import CLIENTS, Client, admin_token


class Load:
    def __enter__(self) -> Load:
        self.rounds: Counter[Client] = Counter(dict.fromkeys(CLIENTS, 0))
        self.stopped = threading.Event()
        self.pool = ThreadPoolExecutor(len(CLIENTS))
        self.workers = [self.pool.submit(self.repeat, client) for client in CLIENTS]
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.pool.shutdown()
        for worker in self.workers:
            worker.result()

    def repeat(self, client: Client) -> None:
        hosts = itertools.cycle(NAMES)
        while not self.stopped.wait(0.1):
            client(next(hosts), admin_token())
            self.rounds[client] += 1

    def wait_for_every_host(self) -> None:
        """Waits until each client has completed a new round on each host."""
        before = self.rounds.copy()

        def check_progress() -> None:
            if any(worker.done() for worker in self.workers):
                raise RuntimeError("a client failed")
            assert all(self.rounds[client] > before[client] + len(NAMES) for client in CLIENTS), "a client is stuck"

        eventually(check_progress)
