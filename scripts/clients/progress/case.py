"""The input and the result of a case, which is the measurement of one row for one service."""

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

RESULT_FILE = "result.json"


@dataclass(frozen=True)
class Options:
    """Each field is a flag of the command."""

    think_seconds: float = field(default=0.05, metadata={"help": "restart: wait between two operations of a client"})
    outage_seconds: float = field(default=30, metadata={"help": "partition, gateway, copy: longest wait for recovery"})
    steady_seconds: float = field(default=4, metadata={"help": "time without a failure that proves a recovery"})
    slow_mb: int = field(default=32, metadata={"help": "slow-link: MB that the follower must receive"})
    rate_seconds: float = field(default=1.5, metadata={"help": "slow-link: length of each sample of the write rate"})
    latency_seconds: float = field(default=600, metadata={"help": "latency: length of the run"})
    copy_mib: int = field(default=4096, metadata={"help": "copy: MiB that the follower has missed"})
    receivers: int = field(default=500, metadata={"help": "fan-out: queues or subscribers"})
    timeout_seconds: float = field(default=600, metadata={"help": "limit for one service in one row"})


@dataclass(frozen=True)
class Case:
    service: str
    directory: Path
    options: Options

    @contextmanager
    def taking_turns(self) -> Iterator[None]:
        """Excludes the concurrent cases from this block, in which a case saturates the machine."""
        with (self.directory.parent / "turn.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield


@dataclass(frozen=True)
class Result:
    figures: str
    meets_target: bool

    def __str__(self) -> str:
        return f"{'met' if self.meets_target else 'MISSED'}: {self.figures}"
