"""Clients that write while a cluster changes."""

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager


class Load:
    """Each client calls `write` with the next number after its previous call has returned."""

    def __init__(self, write: Callable[[int], object]) -> None:
        self.write = write
        self.numbers = itertools.count()
        self.stopped = threading.Event()
        self.latencies: list[float] = []
        self.writes_per_second = 0.0

    def run_client(self, pause_seconds: float) -> None:
        while not self.stopped.wait(pause_seconds):
            started = time.monotonic()
            self.write(next(self.numbers))
            self.latencies.append(time.monotonic() - started)


@contextmanager
def writing(write: Callable[[int], object], clients: int, pause_seconds: float = 0) -> Iterator[Load]:
    """Raises the error of a failed write at the end."""
    load = Load(write)
    started = time.monotonic()
    with ThreadPoolExecutor(clients) as pool:
        running = [pool.submit(load.run_client, pause_seconds) for _ in range(clients)]
        try:
            yield load
        finally:
            load.stopped.set()
        load.writes_per_second = len(load.latencies) / (time.monotonic() - started)
        for client in running:
            client.result()
