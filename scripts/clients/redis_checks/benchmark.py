"""Compares the replica's Redis listener with Redis, and prints the medians as Markdown."""

import argparse
import re
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from statistics import median

import redis
from qa.servers import request, wait_until

from . import bullmq_partition, hot_data, partition, rates
from .cluster import LOOPBACK, Cluster, accepts_writes


def failover(runs: int) -> None:
    samples = []
    with closing(Cluster()) as cluster:
        cluster.start()
        client = cluster.client()
        for _ in range(runs):
            wait_until(
                "all are ready", lambda: all(request(it.port, "GET", "/readyz").status == 200 for it in cluster.nodes)
            )
            # The restarted node learns the addresses of the others.
            time.sleep(2)
            primary = cluster.primary()
            started = time.monotonic()
            cluster.kill(primary.name)
            wait_until("the client writes again", lambda: accepts_writes(client))
            samples.append(1000 * (time.monotonic() - started))
            cluster.start(primary)
    print(f"Primary killed: {median(samples):.0f} ms to a Sentinel client's next write, at most {max(samples):.0f} ms")


def memory(keys: int) -> None:
    with closing(Cluster([LOOPBACK])) as cluster:
        cluster.start()
        cluster.client()
        rates.pipe(cluster.addresses[0][1], rates.key_commands(keys))
        count = redis.Redis(*cluster.addresses[0], socket_timeout=600).dbsize()
        status = Path(f"/proc/{cluster.processes[cluster.nodes[0].name].pid}/status").read_text()
        peak, final = (int(it) / 1024 for it in re.findall(r"Vm(?:HWM|RSS):\s*(\d+)", status))
        print(f"{count:,} keys: {final:.0f} MiB resident, at most {peak:.0f} MiB")


def lost_writes() -> None:
    print("| Primary cut off with its client | Acknowledged | Lost |\n| --- | --- | --- |")
    for name, (acknowledged, lost) in partition.compare(partition.count_lost):
        print(f"| {name} | {acknowledged:,} | {lost:,} |", flush=True)


def main() -> None:
    parts: dict[str, Callable[[], None]] = {
        "hot": lambda: hot_data.report(arguments.runs, arguments.scale),
        "rates": lambda: rates.report(arguments.runs, arguments.elements),
        "failover": lambda: failover(arguments.runs),
        "memory": lambda: memory(arguments.keys),
        "partition": lost_writes,
        "bullmq": bullmq_partition.report,
    }
    parser = argparse.ArgumentParser(prog="scripts/bench-redis", description=__doc__)
    parser.add_argument("--runs", type=int, default=3, help="runs per measurement (default: 3)")
    parser.add_argument("--keys", type=int, default=10**7, help="keys for the memory figure (default: 10000000)")
    parser.add_argument("--elements", type=int, default=10**6, help="size of a large collection (default: 1000000)")
    parser.add_argument("--scale", type=float, default=1, help="multiply the sizes of the part `hot` (default: 1)")
    parser.add_argument("--only", choices=parts, help="run one part")
    arguments: argparse.Namespace = parser.parse_args()
    if min(arguments.runs, arguments.keys) < 1:
        parser.error("--runs and --keys must be at least 1")
    if arguments.elements <= rates.SMALL_ELEMENTS:
        parser.error(f"--elements must be above {rates.SMALL_ELEMENTS}")
    if not 0.01 <= arguments.scale <= 100:
        parser.error("--scale must be between 0.01 and 100")
    for name in [arguments.only] if arguments.only else parts:
        parts[name]()
        print(flush=True)


if __name__ == "__main__":
    main()
