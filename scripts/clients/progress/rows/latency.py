"""Delays the packets between all nodes, counts the elections, and measures the writes of each protocol."""

import math
import statistics
import time

from .. import network
from ..case import Case, Result
from ..cluster import Cluster, running
from ..history import History
from ..load import loading

MAX_ROUND_TRIPS = 1.5
TARGET = f"no election; a write at the leader takes at most {MAX_ROUND_TRIPS} round trips"
ROUND_TRIP_SECONDS = 0.05
ONE_WAY_JITTER_SECONDS = 0.005
THINK_SECONDS = 1
POLL_SECONDS = 5


def election_counters(cluster: Cluster) -> list[float]:
    """Returns a counter of each node that rises with every election, also with one that the same leader wins."""
    names = ["replica_epoch"] if cluster.service == "replica" else ["raft_term", "raft_leader_changes_total"]
    return [sum(node.admin.metric(name) for name in names) for node in cluster.nodes]


def seconds_until_election(cluster: Cluster, limit_seconds: float) -> float | None:
    started = time.monotonic()
    before = election_counters(cluster)
    while (remaining := started + limit_seconds - time.monotonic()) > 0:
        time.sleep(min(POLL_SECONDS, remaining))
        if election_counters(cluster) != before:
            return time.monotonic() - started
    return None


def round_trips(history: History) -> list[float]:
    successes = (attempt for attempt in history.attempts if attempt.error is None)
    return sorted((attempt.ended - attempt.started) / ROUND_TRIP_SECONDS for attempt in successes) or [math.inf]


def measure(case: Case) -> Result:
    with running(case) as cluster, loading(cluster, THINK_SECONDS, reads=False) as load:
        load.spread_over_nodes()
        hosts = [node.host for node in cluster.all_nodes]
        with network.delayed(hosts, ROUND_TRIP_SECONDS / 2, ONE_WAY_JITTER_SECONDS):
            since = time.monotonic()
            election = seconds_until_election(cluster, case.options.latency_seconds)
            histories = load.histories(since)
    at_leader: dict[str, float] = {}
    for client, history in histories.items():
        samples = round_trips(history)
        median = statistics.median(samples)
        # The clients of a protocol write to one group, so the fastest of them is at its leader.
        at_leader[client.protocol] = min(median, at_leader.get(client.protocol, math.inf))
        figures = f"median {median:.2f} and p99 {samples[len(samples) * 99 // 100]:.2f} round trips"
        print(f"  {client!s:18} {len(samples):4} writes, {figures}, {history.describe_failures(history.failures())}")
    outcome = (
        f"an election within {election:.0f} s" if election else f"no election in {case.options.latency_seconds:.0f} s"
    )
    listed = ", ".join(f"{protocol} {median:.2f}" for protocol, median in at_leader.items())
    meets_target = election is None and max(at_leader.values()) <= MAX_ROUND_TRIPS
    return Result(f"{outcome}; median round trips: {listed}", meets_target)
