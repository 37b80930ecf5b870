"""Compares three coordinators with three Consul servers, and prints the medians as Markdown."""

import argparse
import asyncio
import resource
from collections import defaultdict
from contextlib import ExitStack
from statistics import median

from qa.namespaces import enter_if_available

from . import throughput
from .catalog import Shape, populate
from .clusters import SYSTEMS, cluster
from .notification import Waiters


def compare_throughput(runs: int, seconds: int) -> None:
    print(f"Requests go to the leader over {throughput.CONNECTIONS} connections. Medians of {runs} runs.\n")
    print("| Workload | Quartet requests/s | Consul requests/s | Ratio | Quartet p99 | Consul p99 |")
    print("| --- | --- | --- | --- | --- | --- |")
    with ExitStack() as stack:
        ports = {system: stack.enter_context(cluster(system)).port for system in SYSTEMS}
        for port in ports.values():
            asyncio.run(populate(port, throughput.SHAPE))
        for workload in throughput.WORKLOADS:
            samples: dict[str, list[throughput.Throughput]] = defaultdict(list)
            for port in ports.values():
                throughput.measure(port, workload, 1)
            # The systems alternate, so that a slow change in the machine's speed affects both.
            for system in SYSTEMS * runs:
                samples[system].append(throughput.measure(ports[system], workload, seconds))
            ours, theirs = (median(sample.rate for sample in samples[system]) for system in SYSTEMS)
            p99 = " | ".join(f"{median(sample.p99_ms for sample in samples[system]):.1f} ms" for system in SYSTEMS)
            print(f"| {workload} | {ours:,.0f} | {theirs:,.0f} | {ours / theirs:.2f} | {p99} |", flush=True)


def compare_notification(runs: int, seconds: int, instances: int, waiters: int) -> None:
    print(
        f"\nThe leader serves {waiters:,} blocking `consistent` health queries. Latency counts from sending the write."
    )
    print(f"Latency and memory are medians of {runs} runs; the counts are totals.\n")
    print("| Services | Instances each | System | Changes | Change to response, p99 | Others woken | Leader's RSS |")
    print("| --- | --- | --- | --- | --- | --- | --- |")
    for shape in (Shape(instances // size, size) for size in (10, 100)):
        for system in SYSTEMS:
            with cluster(system) as leader:
                asyncio.run(populate(leader.port, shape))
                results = asyncio.run(Waiters(leader, shape, waiters).measure(runs, seconds))
            cells = [
                f"{shape.services:,} | {shape.instances} | {system}",
                f"{sum(result.changes for result in results):,}",
                f"{median(result.p99_ms for result in results):.1f} ms",
                f"{sum(result.others_woken for result in results):,}",
                f"{median(result.resident_mib for result in results):.0f} MiB",
            ]
            print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench-consul", description=__doc__)
    parser.add_argument("--runs", type=int, default=3, help="runs per measurement (default: 3)")
    parser.add_argument("--seconds", type=int, default=6, help="duration of a run (default: 6)")
    parser.add_argument(
        "--instances", type=int, default=10000, help="instances under blocking queries (default: 10000)"
    )
    parser.add_argument("--waiters", type=int, default=2000, help="blocking queries (default: 2000)")
    parser.add_argument("--only", choices=["throughput", "blocking"], help="run one of the two parts")
    arguments = parser.parse_args()
    if min(arguments.runs, arguments.seconds) < 1:
        parser.error("--runs and --seconds must be at least 1")
    if arguments.instances < 100 or arguments.waiters < arguments.instances // 10:
        parser.error("--instances must be at least 100, and --waiters at least 10% of it")
    enter_if_available()
    # The servers inherit this limit.
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    if arguments.only != "blocking":
        compare_throughput(arguments.runs, arguments.seconds)
    if arguments.only != "throughput":
        compare_notification(arguments.runs, arguments.seconds, arguments.instances, arguments.waiters)


if __name__ == "__main__":
    main()
