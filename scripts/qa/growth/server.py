"""A service process, and the resources that Linux has accounted to it."""

import re
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from qa import servers
from qa.growth.client import Client
from qa.growth.cost import KIB

BLOCK_BYTES = 512
CPUCLOCK_SCHED = 2


@dataclass(frozen=True)
class Usage:
    cpu_seconds: float = 0
    written_bytes: int = 0
    """Bytes sent to the disk."""
    read_bytes: int = 0
    """Bytes read from files, also from the page cache."""
    memory_bytes: int = 0
    """Resident memory without the program's code."""

    def __add__(self, other: Usage) -> Usage:
        return Usage(
            cpu_seconds=self.cpu_seconds + other.cpu_seconds,
            written_bytes=self.written_bytes + other.written_bytes,
            read_bytes=self.read_bytes + other.read_bytes,
            memory_bytes=self.memory_bytes + other.memory_bytes,
        )

    def since(self, earlier: Usage) -> Usage:
        return Usage(
            cpu_seconds=self.cpu_seconds - earlier.cpu_seconds,
            written_bytes=self.written_bytes - earlier.written_bytes,
            read_bytes=self.read_bytes - earlier.read_bytes,
            memory_bytes=max(0, self.memory_bytes - earlier.memory_bytes),
        )


class Server:
    """One node. It starts when it is created, and keeps its data directory when it is killed."""

    def __init__(self, node: servers.Node, directory: Path, token: str | None) -> None:
        self.node = node
        self.directory = directory
        self.client = Client(node.port, token)
        self.process = servers.start(node, directory)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self.client.close()

    def start_again(self) -> None:
        self.process = servers.start(self.node, self.directory)

    def wait_until_ready(self, seconds: float = servers.TIMEOUT_SECONDS) -> None:
        servers.wait_until_ready(self.node, self.process, self.directory, seconds)

    def is_ready(self) -> bool:
        return self.client.attempt("GET", "/readyz").status == 200

    def cpu_seconds(self) -> float:
        # This is the clock of clock_getcpuclockid(3). It counts nanoseconds, whereas /proc counts ticks of 10 ms.
        clock = (~self.process.pid << 3) | CPUCLOCK_SCHED
        return time.clock_gettime(clock)

    def usage(self) -> Usage:
        return Usage(
            cpu_seconds=self.cpu_seconds(),
            written_bytes=self.process_counter("io", "write_bytes"),
            read_bytes=self.process_counter("io", "rchar"),
            memory_bytes=self.process_counter("status", "RssAnon") * KIB,
        )

    def process_counter(self, file: str, name: str) -> int:
        text = Path(f"/proc/{self.process.pid}/{file}").read_text()
        found = re.search(rf"^{name}:\s*(\d+)", text, re.MULTILINE)
        if found is None:
            raise RuntimeError(f"{self.node.name} exited during the measurement")
        return int(found[1])

    def disk_bytes(self, subdirectory: str = "") -> int:
        total = 0
        for path in (self.directory / self.node.name / subdirectory).rglob("*"):
            # The node can delete a file after it has been listed.
            with suppress(FileNotFoundError):
                total += path.stat().st_blocks * BLOCK_BYTES
        return total
