"""An HTTP client with persistent connections, and the loops that generate load with it."""

import http.client
import json
import queue
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from qa.servers import TIMEOUT_SECONDS, Response

CONCURRENCY = 16
PROBES = 100
PROBES_PER_SECOND = 20


class RequestError(Exception):
    """A request failed until its deadline."""


class Client:
    """The client of one node. Several threads can use it at the same time."""

    def __init__(self, port: int, token: str | None, host: str = "127.0.0.1") -> None:
        self.host = host
        self.port = port
        self.headers = {} if token is None else {"authorization": f"Bearer {token}"}
        self.idle_connections: queue.SimpleQueue[http.client.HTTPConnection] = queue.SimpleQueue()

    @contextmanager
    def connection(self) -> Iterator[http.client.HTTPConnection]:
        try:
            connection = self.idle_connections.get_nowait()
        except queue.Empty:
            connection = http.client.HTTPConnection(self.host, self.port, timeout=TIMEOUT_SECONDS)
        try:
            yield connection
        except BaseException:
            connection.close()
            raise
        self.idle_connections.put(connection)

    def close(self) -> None:
        while not self.idle_connections.empty():
            self.idle_connections.get().close()

    def attempt(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Response:
        """Sends a request once. Bytes are sent unchanged, and any other body as JSON. Status 0 means no response."""
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()
        try:
            with self.connection() as connection:
                connection.request(method, path, body, self.headers | (headers or {}))
                response = connection.getresponse()
                return Response(response.status, {}, response.read())
        except (OSError, http.client.HTTPException) as error:
            return Response(0, {}, repr(error).encode())

    def call(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Response:
        """Retries a request while the node is unreachable, overloaded or without a leader."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            response = self.attempt(method, path, body, headers)
            if 200 <= response.status < 300:
                return response
            is_transient = response.status in (0, 503, 504)
            if not is_transient or time.monotonic() > deadline:
                raise RequestError(f"{method} {path} returned {response.status}: {response.body[:300]!r}")
            time.sleep(0.05)

    def post_lines(self, path: str, lines: Iterable[dict[str, Any]]) -> Response:
        body = "\n".join(json.dumps(line) for line in lines).encode()
        return self.call("POST", path, body, {"content-type": "application/x-ndjson"})

    def metric(self, name: str) -> float:
        """The sum of all series of a metric."""
        total = 0.0
        for line in self.call("GET", "/metrics").body.decode().splitlines():
            if line.startswith((f"{name} ", f"{name}{{")):
                total += float(line.rsplit(" ", 1)[1])
        return total


def concurrently(count: int, operation: Callable[[int], object], threads: int = CONCURRENCY) -> None:
    """Calls `operation` with each number below `count`, as fast as the node responds."""

    def run_share(first: int) -> None:
        for number in range(first, count, threads):
            operation(number)

    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(run_share, range(threads)))


def in_batches(count: int, batch_size: int, operation: Callable[[range], object]) -> None:
    """Calls `operation` with consecutive ranges that together hold each number below `count`."""
    batches = [range(first, min(first + batch_size, count)) for first in range(0, count, batch_size)]
    concurrently(len(batches), lambda index: operation(batches[index]), threads=2)


def paced(operation: Callable[[int], object]) -> None:
    """Calls `operation` `PROBES` times, so slowly that the node cannot share the work of one call with the next."""
    started = time.monotonic()
    for number in range(PROBES):
        operation(number)
        next_call = started + (number + 1) / PROBES_PER_SECOND
        time.sleep(max(0, next_call - time.monotonic()))
