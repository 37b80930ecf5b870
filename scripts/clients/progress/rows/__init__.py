"""The rows of the benchmark's table. Each prints its details, and returns its figures."""

from collections.abc import Callable
from dataclasses import dataclass

from ..case import Case, Result
from . import copy, fan_out, gateway, latency, partition, restart, slow_link

SERVICES = ("broker", "coordinator", "replica")


@dataclass(frozen=True)
class Row:
    situation: str
    target: str
    measure: Callable[[Case], Result]
    services: tuple[str, ...] = SERVICES
    needs_whole_machine: bool = False
    """True if measuring several services at the same time would distort the result."""


ROWS = {
    "restart": Row("A rolling restart under load", restart.TARGET, restart.measure, needs_whole_machine=True),
    "partition": Row("One node is partitioned, and clients still reach it", partition.TARGET, partition.measure),
    "gateway": Row("A node behind the gateway is paused, partitioned or hung", gateway.TARGET, gateway.measure),
    "slow-link": Row("One follower is behind 10 Mbit/s", slow_link.TARGET, slow_link.measure),
    "fan-out": Row("1 MB goes to many queues or subscribers", fan_out.TARGET, fan_out.measure),
    # The coordinator's quota is below the size of the copy.
    "copy": Row(
        "The leader is killed during a copy", copy.TARGET, copy.measure, ("broker", "replica"), needs_whole_machine=True
    ),
    "latency": Row("Round trips between the nodes take 50 ms, with jitter", latency.TARGET, latency.measure),
}
