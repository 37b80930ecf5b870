"""The interfaces through which the rows use every protocol."""

import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager

from ..cluster import Cluster, Node

TIMEOUT_SECONDS = 5
FAN_OUT_TIMEOUT_SECONDS = 30
VALUE_BYTES = 256

Deliver = Callable[[bytes], Iterator[bool]]
"""Publishes a payload once, and yields for each receiver whether it has received the whole payload."""
FanOut = Callable[[Cluster, int], AbstractContextManager[Deliver]]
"""Sets up a number of receivers."""


def spread(cluster: Cluster, count: int) -> Iterator[Node]:
    """Yields the node of each of `count` receivers."""
    return itertools.islice(itertools.cycle(cluster.nodes), count)


@contextmanager
def long_polls(
    cluster: Cluster, count: int, poll: Callable[[int, Node], bytes], publish: Callable[[bytes], bytes]
) -> Iterator[Deliver]:
    """Starts the `poll` of each receiver in its own thread. `publish` returns the bytes that all must receive."""
    with ThreadPoolExecutor(count) as pool:
        bodies = pool.map(poll, range(count), spread(cluster, count))

        def deliver(payload: bytes) -> Iterator[bool]:
            expected = publish(payload)
            for body in bodies:
                yield body == expected

        yield deliver


class Client(ABC):
    """A client that knows all nodes, and tries the one with the index `home` first."""

    protocol: str
    fails_over = False
    """True if the library chooses another node by itself. Otherwise the driver does so after an error."""
    measures_writes = True
    """False if an operation of the client is not one write."""

    def __init__(self, cluster: Cluster, home: int, *, reads: bool) -> None:
        self.cluster = cluster
        self.reads = reads
        self.home = home
        self.position = home
        self.sequence = 0
        """The number of the current operation."""
        self.name = f"{self.protocol.lower().replace(' ', '-')}-{home + 1}"
        """The name of the client's key, queue or subject."""

    def __str__(self) -> str:
        return f"{self.protocol} {self.home + 1}"

    @property
    def nodes(self) -> list[Node]:
        """All nodes, in the order in which the client tries them."""
        first = self.position % len(self.cluster.nodes)
        return self.cluster.nodes[first:] + self.cluster.nodes[:first]

    @property
    def value(self) -> bytes:
        return b"%0*d" % (VALUE_BYTES, self.sequence)

    def connected_node(self) -> Node | None:
        """Returns None if the library uses all nodes at the same time."""
        return self.nodes[0]

    def node_at(self, address: str) -> Node:
        return next(node for node in self.nodes if node.host.address == address)

    def prepare(self) -> None:  # noqa: B027
        """Creates the objects that the client needs on the servers."""

    @abstractmethod
    def connect(self) -> None: ...

    def write(self) -> None:  # noqa: B027
        """Returns when the service has acknowledged `value`."""

    def read(self) -> None:  # noqa: B027
        """Reads or consumes what has been written."""

    @abstractmethod
    def close(self) -> None: ...
