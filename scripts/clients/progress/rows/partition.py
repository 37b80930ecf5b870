"""Partitions one node at a time, while the clients still reach it."""

import math
import time
from collections.abc import Iterator

from ..case import Case, Options, Result
from ..cluster import Cluster, Node, running
from ..history import History, format_seconds
from ..load import Load, loading
from ..protocols.client import Client

MAX_RECOVERY_SECONDS = 15
TARGET = f"every client works again within {MAX_RECOVERY_SECONDS} s"
THINK_SECONDS = 0.25


def partitions(cluster: Cluster) -> Iterator[tuple[Node, list[Node]]]:
    """Yields a node and those that it loses. It looks up each role only after the previous partition."""
    if cluster.service == "broker":
        # Each broker leads other groups.
        for node in cluster.nodes:
            yield node, cluster.peers_of(node)
        return
    for find_node in (cluster.leader, cluster.follower):
        node = find_node()
        yield node, [other for other in cluster.all_nodes if other is not node]
    if cluster.service == "replica":
        # This primary can still renew its lease.
        node = cluster.leader()
        yield node, cluster.peers_of(node)


def await_recovery(load: Load, options: Options) -> dict[Client, History]:
    since = time.monotonic()
    # A client may work at first, and fail when the node notices the partition.
    time.sleep(min(MAX_RECOVERY_SECONDS, options.outage_seconds))
    while True:
        histories = load.histories(since)
        slowest = max(history.recovery_seconds(options.steady_seconds) for history in histories.values())
        if math.isfinite(slowest) or time.monotonic() > since + options.outage_seconds + options.steady_seconds:
            return histories
        time.sleep(THINK_SECONDS)


def measure(case: Case) -> Result:
    slowest: dict[str, float] = {}
    with running(case) as cluster, loading(cluster, THINK_SECONDS) as load:
        for node, others in partitions(cluster):
            load.spread_over_nodes()
            role = "leader" if node is cluster.leader() else "follower"
            print(f"{node.name} ({role}) loses {', '.join(other.name for other in others)}")
            with cluster.partitioned(node, others):
                histories = await_recovery(load, case.options)
            for client, history in histories.items():
                seconds = history.recovery_seconds(case.options.steady_seconds)
                slowest[client.protocol] = max(seconds, slowest.get(client.protocol, 0))
                details = (
                    f"longest wait {history.longest_pause():.1f} s, {history.describe_failures(history.failures())}"
                )
                mark = "!" if seconds > MAX_RECOVERY_SECONDS else " "
                print(f"{mark} {client!s:18} {format_seconds(seconds)}, {details}")
            cluster.await_redundancy()
    listed = ", ".join(f"{protocol} {format_seconds(seconds)}" for protocol, seconds in slowest.items())
    return Result(listed, max(slowest.values()) <= MAX_RECOVERY_SECONDS)
