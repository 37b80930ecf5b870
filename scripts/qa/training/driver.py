"""Runs many clients in one thread, with a request in flight on each.

A session is a coroutine that uses blocking sockets. It sends a request, awaits `next_turn()`, and reads the response.
The driver resumes the sessions in rotation, so all other sessions send a request in between. This costs much less than
asyncio, and works with the blocking codecs of `qa.compatibility.protocols`.

A session must never wait for something that another session has yet to send, because a read blocks all sessions.
"""

import socket
import time
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import ExitStack
from dataclasses import dataclass
from random import Random
from typing import Any

from qa.launcher import Process
from qa.servers import TIMEOUT_SECONDS

from .cluster import Cluster, TrainingError

RETRY_INTERVAL_SECONDS = 0.05


@dataclass
class Client:
    """The state of one session."""

    cluster: Cluster
    index: int
    name: str
    """Unique within the cluster, and valid as a key or as the name of a topic or queue."""
    rounds: range
    random: Random
    resources: ExitStack

    def node(self, offset: int = 0) -> Process:
        """Spreads the clients over leaders and followers. Another `offset` selects another node, if there is one."""
        nodes = self.cluster.nodes
        return nodes[(self.index + offset) % len(nodes)]

    def connect(self, port: int, protocol: str | None = None) -> socket.socket:
        """Opens a connection that lasts until the end of the load. `protocol` is the name for ALPN."""
        connection = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.cluster.configuration.secure:
            connection = self.cluster.tls_context(protocol).wrap_socket(connection, server_hostname="127.0.0.1")
        return self.resources.enter_context(connection)


Session = Callable[[Client], Coroutine[None, None, None]]


@types.coroutine
def next_turn() -> Generator[None]:
    """Lets every other session run until its next request."""
    yield


def interleave(coroutines: list[Coroutine[None, None, None]]) -> None:
    """Resumes the coroutines in rotation until all have returned, or until one raises an exception."""
    running = coroutines
    try:
        while running:
            unfinished = []
            for coroutine in running:
                try:
                    coroutine.send(None)
                except StopIteration:
                    continue
                unfinished.append(coroutine)
            running = unfinished
    finally:
        for coroutine in coroutines:
            coroutine.close()


def run_sessions(cluster: Cluster, session: Session, name: str, clients: int = 1, rounds: int = 1) -> None:
    with ExitStack() as resources:
        coroutines = []
        for index in range(clients):
            client_name = f"{name}-{index}"
            client = Client(cluster, index, client_name, range(rounds), Random(client_name), resources)
            coroutines.append(session(client))
        interleave(coroutines)


async def retry[T](operation: Callable[[], Awaitable[T]]) -> T:
    """Retries an operation that fails until a new or restarted group has elected its leader."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return await operation()
        except TrainingError:
            if time.monotonic() > deadline:
                raise
        time.sleep(RETRY_INTERVAL_SECONDS)


def expect(what: str, actual: Any, expected: Any) -> None:
    if actual != expected:
        raise TrainingError(f"{what} is {actual!r:.300}, expected {expected!r:.300}")
