"""The training plan of a service, and its execution in each configuration."""

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .cluster import Cluster, Configuration, NodeGroup, TrainingError, running
from .driver import Session, run_sessions
from .upstream import UpstreamPorts

# A single client sends this share of each load, which trains the paths of an idle server.
SEQUENTIAL_SHARE = 0.04
# A small load uses fewer clients, so that opening the connections does not dominate it.
MIN_ROUNDS_PER_CLIENT = 4

STORE_CONFIGURATIONS = (
    Configuration(0.35),
    Configuration(0.25, nodes=3),
    Configuration(0.15, secure=True),
    Configuration(0.10, trace_detail="compact"),
    Configuration(0.15, nodes=3, secure=True, trace_detail="full"),
)


@dataclass(frozen=True)
class Load:
    name: str
    session: Session
    rounds: int
    """The iterations of the session's loop, summed over all clients and configurations."""
    clients: int = 32


@dataclass(frozen=True)
class Recovery:
    """The sessions that train snapshots, storage engine flushes, the catch-up of a follower, and restarts."""

    fill: Load
    """Writes more than the 16 MiB after which a node takes a snapshot or flushes a memtable."""
    probe: Session
    """Retries until the client's node serves a write and a consistent read."""


@dataclass(frozen=True)
class Plan:
    service: str
    groups: Callable[[Configuration], list[NodeGroup]]
    prepare: Session
    """Creates what the loads share."""
    loads: Sequence[Load]
    recovery: Recovery | None = None
    configurations: Sequence[Configuration] = STORE_CONFIGURATIONS


def train(plan: Plan, upstream: UpstreamPorts, scale: float) -> None:
    for configuration in plan.configurations:
        with running(plan.groups(configuration), configuration, upstream) as cluster:
            run_step(cluster, plan.prepare, "prepare")
            for load in plan.loads:
                run_load(cluster, load, scale * configuration.weight)
            if plan.recovery and configuration.is_default:
                run_recovery(cluster, plan.recovery, scale)


def run_step(cluster: Cluster, session: Session, name: str, clients: int = 1, rounds: int = 1) -> None:
    try:
        run_sessions(cluster, session, name, clients, rounds)
    except Exception as error:
        # The codecs of the protocols have their own error types.
        cause = str(error) if isinstance(error, TrainingError) else repr(error)
        raise TrainingError(f"{name} failed with {cluster.configuration}: {cause}") from error


def run_load(cluster: Cluster, load: Load, share: float) -> None:
    started = time.monotonic()
    total = math.ceil(load.rounds * share)
    clients = min(load.clients, math.ceil(total / MIN_ROUNDS_PER_CLIENT))
    rounds = total // clients
    run_step(cluster, load.session, load.name, clients, rounds)
    sequential_rounds = int(total * SEQUENTIAL_SHARE)
    if sequential_rounds > 0:
        run_step(cluster, load.session, f"{load.name}-sequential", rounds=sequential_rounds)
    report(cluster, load.name, clients * rounds + sequential_rounds, started)


def run_recovery(cluster: Cluster, recovery: Recovery, scale: float) -> None:
    def probe_each_node(name: str) -> None:
        run_step(cluster, recovery.probe, name, clients=len(cluster.nodes))

    if len(cluster.nodes) == 1:
        run_load(cluster, recovery.fill, scale)
    else:
        with cluster.stopped(cluster.nodes[-1]):
            probe_each_node("failover")
            run_load(cluster, recovery.fill, scale)
        probe_each_node("catch-up")
    started = time.monotonic()
    cluster.stop_all()
    cluster.start()
    probe_each_node("restart")
    report(cluster, "restart", 1, started)


def report(cluster: Cluster, name: str, rounds: int, started: float) -> None:
    seconds = time.monotonic() - started
    service = cluster.groups[0].service
    print(f"{service:<12} {cluster.configuration!s:<21} {name:<22} {rounds:>7} rounds {seconds:>6.2f} s", flush=True)
