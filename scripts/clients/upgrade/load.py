"""Runs the writer and the readers of a workload, and checks what the readers have received."""

import itertools
import threading
import time
import traceback
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from qa.servers import wait_until

from .deployment import WAIT_SECONDS
from .history import Guarantee, find_violations

THINK_SECONDS = 0.4
REQUEST_TIMEOUT_SECONDS = 30


@dataclass
class Reader:
    """The state of a reader, which outlives its connections."""

    address: str
    received: list[int] = field(default_factory=list)
    position: Any = None
    """The protocol's position from which to resume, or None for the beginning."""


class Workload(ABC):
    """Writes and reads numbers through one protocol. `addresses` has the `host:port` of each node."""

    guarantee = Guarantee.EXACTLY_ONCE_IN_ORDER
    is_consuming = False
    """True if reading removes a number, so that the readers share the numbers among them."""
    transient_errors: tuple[type[Exception], ...] = ()
    """The errors that a restart may cause. The client retries after them, and any other error fails the test."""

    def __init__(self, name: str, addresses: Sequence[str], token: str) -> None:
        self.name = name
        self.addresses = addresses
        self.token = token
        self.redelivered: set[int] = set()
        """The numbers that first arrived with a redelivery flag, if the protocol promises no order for those."""

    @abstractmethod
    def prepare(self) -> None:
        """Creates the clients, and the objects that the workload needs on the server."""

    @abstractmethod
    def write(self, address: str, number: int) -> None:
        """Returns when the write is acknowledged."""

    @abstractmethod
    def read(self, reader: Reader) -> Iterator[int]:
        """Yields the numbers after the reader's position, and advances it. The caller calls it again when it ends."""

    def read_stored(self, address: str, count: int) -> list[int]:
        """Returns the numbers that a new client finds after `count` acknowledged writes."""
        reader = Reader(address)

        def has_last_number() -> bool:
            for number in self.read(reader):
                reader.received.append(number)
                if number == count - 1:
                    return True
            return False

        wait_until(f"{self.name}: a new reader has the last number", has_last_number, WAIT_SECONDS)
        return reader.received

    def reader_addresses(self) -> Sequence[str]:
        return self.addresses

    def key(self, number: int) -> str:
        """Returns the key of a number in a key-value store. The keys sort as their numbers do."""
        return f"{self.name}/{number:06}"


class Load:
    """The writer sends each request to the next node, and retries a number until it is acknowledged.

    Each reader stays with one node, and resumes there after a restart.
    """

    def __init__(self, workload: Workload) -> None:
        self.workload = workload
        self.count = 0
        """The number of acknowledged writes."""
        self.count_at_last_write = dict.fromkeys(workload.addresses, 0)
        self.failed_writes = 0
        self.longest_write_seconds = 0.0
        self.transient_errors: Counter[str] = Counter()
        self.failures: list[str] = []
        self.stops_writing = threading.Event()
        self.is_closed = threading.Event()
        shared: list[int] = []
        addresses = workload.reader_addresses()
        self.readers = [Reader(address, shared if workload.is_consuming else []) for address in addresses]
        self.wait_until("the workload is prepared", self.try_prepare)
        self.writer = self.spawn(self.keep_writing)
        self.threads = [self.writer, *(self.spawn(partial(self.keep_reading, reader)) for reader in self.readers)]

    def spawn(self, work: Callable[[], None]) -> threading.Thread:
        def run() -> None:
            try:
                work()
            except Exception:
                self.failures.append(traceback.format_exc())

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def try_prepare(self) -> bool:
        try:
            self.workload.prepare()
        except self.workload.transient_errors as error:
            self.transient_errors[f"prepare: {error!r}"] += 1
            return False
        return True

    def keep_writing(self) -> None:
        addresses = itertools.cycle(self.workload.addresses)
        while not self.stops_writing.wait(THINK_SECONDS):
            started = time.monotonic()
            while not self.try_write(next(addresses)):
                if self.is_closed.wait(THINK_SECONDS):
                    return
            self.longest_write_seconds = max(self.longest_write_seconds, time.monotonic() - started)

    def try_write(self, address: str) -> bool:
        try:
            self.workload.write(address, self.count)
        except self.workload.transient_errors as error:
            self.failed_writes += 1
            self.transient_errors[f"write to {address}: {error!r}"] += 1
            return False
        self.count += 1
        self.count_at_last_write[address] = self.count
        return True

    def keep_reading(self, reader: Reader) -> None:
        while not self.is_closed.wait(THINK_SECONDS):
            try:
                for number in self.workload.read(reader):
                    reader.received.append(number)
            except self.workload.transient_errors as error:
                self.transient_errors[f"read from {reader.address}: {error!r}"] += 1

    def wait_until(self, what: str, condition: Callable[[], bool]) -> None:
        try:
            wait_until(what, lambda: bool(self.failures) or condition(), WAIT_SECONDS)
        except TimeoutError as timeout:
            errors = "\n".join(f"{times} times: {error}" for error, times in self.transient_errors.most_common(10))
            raise AssertionError(f"{self.workload.name}: {timeout}; errors so far:\n{errors}") from None
        if self.failures:
            raise AssertionError(f"{self.workload.name}: a client has failed:\n{self.failures[0]}")

    def await_write(self, count: int) -> None:
        """Waits for a write that started after `count` writes were acknowledged."""
        self.wait_until("a write is acknowledged", lambda: self.count > count + 1)

    def await_progress_on_every_node(self, count: int) -> None:
        """Waits until each node has acknowledged a write after the first `count`, and each reader has received one."""
        self.wait_until("each node acknowledges a write", lambda: min(self.count_at_last_write.values()) > count)
        self.wait_until(f"each reader has {count}", lambda: all(count in reader.received for reader in self.readers))

    def finish(self) -> None:
        """Stops the writer, and checks the readers' histories and the stored data."""
        self.stops_writing.set()
        self.wait_until("the last write is acknowledged", lambda: not self.writer.is_alive())
        written = set(range(self.count))

        def is_all_received() -> bool:
            return all(written <= set(reader.received) for reader in self.readers)

        # After a timeout, the check below names the numbers that are missing.
        with suppress(TimeoutError):
            wait_until("the readers have every number", is_all_received, WAIT_SECONDS)
        violations = list(self.failures)
        histories = {f"the reader on {reader.address}": reader.received for reader in self.readers}
        if not self.workload.is_consuming:
            for address in self.workload.addresses:
                histories[f"a new reader on {address}"] = self.workload.read_stored(address, self.count)
        for source, received in histories.items():
            for violation in find_violations(received, self.count, self.workload.guarantee, self.workload.redelivered):
                violations.append(f"{source}: {violation}")
        if violations:
            raise AssertionError(f"{self.workload.name}: " + "\n".join(violations))

    def summary(self) -> str:
        attempts = f"{self.count:5} writes, {self.failed_writes:4} failed attempts"
        return f"{self.workload.name:20} {attempts}, longest write {self.longest_write_seconds:4.1f} s"

    def close(self) -> None:
        """A reader that waits for data exits when its node stops."""
        self.stops_writing.set()
        self.is_closed.set()

    def join(self) -> None:
        for thread in self.threads:
            thread.join(WAIT_SECONDS)
