"""Compares writes through the gateway with writes to the two healthy nodes, during the same fault."""

import math
import time
from collections.abc import Callable
from contextlib import AbstractContextManager

from qa.servers import wait_until

from ..case import Case, Options, Result
from ..cluster import Cluster, Node, running
from ..history import format_seconds
from ..probes import Probes

MAX_EXTRA_SECONDS = 2
TARGET = f"new requests succeed at most {MAX_EXTRA_SECONDS} s later than without the gateway"

Fault = Callable[[Node], AbstractContextManager[None]]


def reset_gateway(cluster: Cluster, gateway: Node) -> None:
    """A gateway that still avoids a node after the previous fault would not have to detect the next one."""

    def knows_all_nodes() -> bool:
        upstreams = gateway.admin.call("GET", "/v1/upstreams").body.decode()
        return all(node.host.address in upstreams for node in cluster.nodes)

    cluster.await_redundancy()
    gateway.process.kill()
    cluster.start_again(gateway)
    wait_until("the gateway knows all nodes", knows_all_nodes)


def extra_seconds(cluster: Cluster, gateway: Node, node: Node, fault: Fault, options: Options) -> float:
    with (
        Probes(cluster, [peer.url for peer in cluster.peers_of(node)]) as direct,
        Probes(cluster, [f"{gateway.url}/{cluster.service}"]) as proxied,
    ):
        direct.warm_up()
        proxied.warm_up()
        with fault(node):
            since = time.monotonic()
            direct_seconds = direct.await_recovery(since, options)
            proxied_seconds = proxied.await_recovery(since, options)
            print(f"  direct  {format_seconds(direct_seconds)}, {direct.describe_failures(since)}")
            print(f"  gateway {format_seconds(proxied_seconds)}, {proxied.describe_failures(since)}")
    return max(0, proxied_seconds - direct_seconds) if math.isfinite(direct_seconds) else math.inf


def measure(case: Case) -> Result:
    extra: dict[str, float] = {}
    with running(case, has_gateway=True, can_hang_disks=True) as cluster:
        gateway = cluster.all_nodes[-1]
        steps: list[tuple[str, Fault, Callable[[], Node]]] = [
            ("pause", cluster.paused, cluster.leader),
            ("pause", cluster.paused, cluster.follower),
            ("hung disk", cluster.hung_disk, cluster.leader),
            ("hung disk", cluster.hung_disk, cluster.follower),
            ("partition", cluster.partitioned, cluster.leader),
            ("partition", cluster.partitioned, cluster.follower),
            ("one-way partition", cluster.unable_to_send, cluster.follower),
        ]
        for name, fault, find_node in steps:
            reset_gateway(cluster, gateway)
            node = find_node()
            print(f"{name} of {node.name} ({find_node.__name__})")
            extra[name] = max(extra.get(name, 0), extra_seconds(cluster, gateway, node, fault, case.options))
    listed = ", ".join(f"{name} {format_seconds(seconds)}" for name, seconds in extra.items())
    return Result(f"later by: {listed}", max(extra.values()) <= MAX_EXTRA_SECONDS)
