"""Open-loop load: new REST writes at a fixed rate, whether or not the earlier ones have ended."""

import itertools
import math
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Self

from qa.servers import wait_until

from .case import Options
from .cluster import Cluster
from .history import Attempt, History, describe_error
from .protocols.client import VALUE_BYTES
from .protocols.rest import http_client

INTERVAL_SECONDS = 0.1
TIMEOUT_SECONDS = 2
WARM_UP_SECONDS = 1


class Probes:
    """Writes to the base URLs in turn, inside a `with` block."""

    def __init__(self, cluster: Cluster, urls: Sequence[str]) -> None:
        self.urls = urls
        self.method, self.path = cluster.write_request("probe")
        self.http = http_client(cluster, TIMEOUT_SECONDS)
        self.attempts: list[Attempt] = []
        self.stopped = threading.Event()

    def __enter__(self) -> Self:
        threading.Thread(target=self.run, daemon=True).start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self.stopped.set()

    def run(self) -> None:
        urls = itertools.cycle(self.urls)
        with self.http, ThreadPoolExecutor(2 * round(TIMEOUT_SECONDS / INTERVAL_SECONDS)) as pool:
            while not self.stopped.wait(INTERVAL_SECONDS):
                pool.submit(self.send, next(urls))

    def send(self, url: str) -> None:
        started = time.monotonic()
        failure = None
        try:
            self.http.request(self.method, url + self.path, content=bytes(VALUE_BYTES))
        except Exception as error:
            failure = describe_error(error)
        self.attempts.append(Attempt(started, time.monotonic(), failure))

    def history(self, since: float) -> History:
        return History([attempt for attempt in self.attempts if attempt.started > since], since, time.monotonic())

    def warm_up(self) -> None:
        wait_until(
            f"writes to {self.urls} succeed",
            lambda: math.isfinite(self.history(0).open_loop_recovery_seconds(WARM_UP_SECONDS)),
        )

    def await_recovery(self, since: float, options: Options) -> float:
        """Returns the recovery time after a fault at `since`, which is infinite if the outage is too long."""
        # A request that hangs shows only when it times out.
        steady_seconds = max(options.steady_seconds, TIMEOUT_SECONDS + 1)
        while True:
            seconds = self.history(since).open_loop_recovery_seconds(steady_seconds)
            if math.isfinite(seconds) or time.monotonic() > since + options.outage_seconds + steady_seconds:
                return seconds
            time.sleep(INTERVAL_SECONDS)

    def describe_failures(self, since: float) -> str:
        history = self.history(since)
        return history.describe_failures(history.failures())
