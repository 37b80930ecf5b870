"""Compares the replica's Redis listener with Redis, and prints the medians as Markdown."""

import argparse
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from statistics import median

from qa.servers import request, wait_until

from . import bullmq_partition, hot_data, job_queues, partition, rates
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


def memory(commands: Iterable[str], count_command: str, unit: str) -> None:
    with closing(Cluster([LOOPBACK])) as cluster:
        cluster.start()
        cluster.client()
        port = cluster.addresses[0][1]
        rates.pipe(port, commands)
        count = int(cluster.run("redis-cli", "-p", str(port), *count_command.split()))
        final = cluster.memory_mib(cluster.nodes[0].name, "VmRSS")
        peak = cluster.memory_mib(cluster.nodes[0].name, "VmHWM")
        print(f"{count:,} {unit}: {final:.0f} MiB resident, at most {peak:.0f} MiB")


def job_commands(jobs: int) -> Iterator[str]:
    """Fills one list with jobs of 100 bytes."""
    for first in range(0, jobs, rates.ELEMENTS_PER_COMMAND):
        numbers = range(first, min(first + rates.ELEMENTS_PER_COMMAND, jobs))
        yield "LPUSH jobs " + " ".join(f"{number:0100}" for number in numbers)


def lost_writes() -> None:
    print("| Primary cut off with its client | Acknowledged | Lost |\n| --- | --- | --- |")
    for name, (acknowledged, lost) in partition.compare(partition.count_lost):
        print(f"| {name} | {acknowledged:,} | {lost:,} |", flush=True)


def main() -> None:
    parts: dict[str, Callable[[], None]] = {
        "hot": lambda: hot_data.report(arguments.runs, arguments.scale),
        "rates": lambda: rates.report(arguments.runs, arguments.elements),
        "failover": lambda: failover(arguments.runs),
        "memory": lambda: memory(rates.key_commands(arguments.keys), "DBSIZE", "keys"),
        "queue-memory": lambda: memory(job_commands(arguments.keys), "LLEN jobs", "queued jobs"),
        "partition": lost_writes,
        "bullmq": bullmq_partition.report,
    }
    default_parts = list(parts)
    parts |= {
        "sidekiq-jobs": lambda: job_queues.report(job_queues.SIDEKIQ, arguments.jobs),
        "bullmq-jobs": lambda: job_queues.report(job_queues.BULLMQ, arguments.jobs),
    }
    parser = argparse.ArgumentParser(prog="scripts/bench-redis", description=__doc__)
    parser.add_argument("--runs", type=int, default=3, help="runs per measurement (default: 3)")
    parser.add_argument(
        "--keys", type=int, default=10**7, help="keys or jobs for the memory figures (default: 10000000)"
    )
    parser.add_argument("--jobs", type=int, default=10**6, help="jobs for Sidekiq and BullMQ (default: 1000000)")
    parser.add_argument("--elements", type=int, default=10**6, help="size of a large collection (default: 1000000)")
    parser.add_argument("--scale", type=float, default=1, help="multiply the sizes of the part `hot` (default: 1)")
    parser.add_argument("--only", choices=parts, help="run one part")
    arguments: argparse.Namespace = parser.parse_args()
    if min(arguments.runs, arguments.keys) < 1:
        parser.error("--runs and --keys must be at least 1")
    if arguments.elements <= rates.SMALL_ELEMENTS:
        parser.error(f"--elements must be above {rates.SMALL_ELEMENTS}")
    if arguments.jobs < job_queues.MIN_JOBS:
        parser.error(f"--jobs must be at least {job_queues.MIN_JOBS}")
    if not 0.01 <= arguments.scale <= 100:
        parser.error("--scale must be between 0.01 and 100")
    for name in [arguments.only] if arguments.only else default_parts:
        parts[name]()
        print(flush=True)


if __name__ == "__main__":
    main()
