"""Costs per operation, and the rule that decides whether one has grown too much."""

from dataclasses import dataclass
from enum import Enum

KIB = 1 << 10
MIB = 1 << 20

MAX_GROWTH = 2.0
"""The factor by which a cost per operation may grow at ten times the size."""


class Resource(Enum):
    CPU = "CPU time"
    RELATIVE_CPU = "CPU time against new data"
    ELAPSED = "elapsed time"
    WRITTEN = "bytes written"
    READ = "bytes read"
    RECEIVED = "bytes received"
    MEMORY = "memory"
    DISK = "disk space"

    @property
    def is_time(self) -> bool:
        return self in (Resource.CPU, Resource.ELAPSED)


RESOLUTION = {
    Resource.CPU: 0.01,
    Resource.ELAPSED: 1.0,
    Resource.WRITTEN: 64 * MIB,
    Resource.READ: 4 * MIB,
    Resource.RECEIVED: 4 * MIB,
    Resource.MEMORY: 16 * MIB,
    Resource.DISK: 64 * MIB,
}
"""The smallest total that is more than noise, such as a timer, an allocator's cache or a new WAL segment."""


@dataclass(frozen=True)
class Cost:
    """The amount of one resource that a number of equal operations used. Times are in seconds, and sizes in bytes."""

    operation: str
    resource: Resource
    total: float
    count: int

    @property
    def per_operation(self) -> float:
        return self.total / self.count

    @property
    def is_noise(self) -> bool:
        return self.total < RESOLUTION[self.resource]

    def __str__(self) -> str:
        if self.resource is Resource.RELATIVE_CPU:
            return f"{self.per_operation:.2f}×"
        if self.resource.is_time:
            return format_seconds(self.per_operation)
        return format_bytes(self.per_operation)


def growth(usual: Cost, large: Cost) -> float:
    """The factor by which the cost per operation has grown.

    A total below the resolution counts as the resolution, so that the ratio of two noise values is no fault.
    """
    baseline = max(usual.total, RESOLUTION[usual.resource]) / usual.count
    return large.per_operation / baseline


def format_seconds(seconds: float) -> str:
    if seconds >= 1:
        return f"{seconds:.1f} s"
    if seconds >= 0.001:
        return f"{seconds * 1e3:.1f} ms"
    return f"{seconds * 1e6:.1f} µs"


def format_bytes(size: float) -> str:
    if size >= MIB:
        return f"{size / MIB:,.2f} MiB"
    if size >= KIB:
        return f"{size / KIB:.1f} KiB"
    return f"{size:.0f} B"
