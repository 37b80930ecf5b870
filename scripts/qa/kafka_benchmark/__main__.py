"""Compares the brokers' Kafka listener with Kafka, and prints the medians as Markdown."""

import argparse
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

from qa.namespaces import enter_if_available

from .client import Client
from .clusters import Cluster
from .workloads import WORKLOADS, Column, Comparison


def print_rows(comparison: Comparison, nodes: int) -> None:
    for row, results in comparison.results.items():
        ours, *others = (median(results[column] or [0]) for column in comparison.columns)
        cells = [f"{other:,.0f} ({ours / other:.2f}×)" if other else "" for other in others]
        print(f"| {' | '.join([row, str(nodes), f'{ours:,.0f}', *cells])} |", flush=True)
    comparison.results.clear()


def compare(client: Client, nodes: int, arguments: argparse.Namespace) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        columns = [Column(stack.enter_context(closing(Cluster("Quartet", nodes, directory))))]
        if not arguments.alone:
            kafka = stack.enter_context(closing(Cluster("Kafka", nodes, directory)))
            columns += [Column(kafka, synced=True), Column(kafka)]
        comparison = Comparison(client, columns, arguments.runs, arguments.seconds)
        for name, measure in WORKLOADS.items():
            if name in arguments.only:
                start = time.monotonic()
                measure(comparison)
                print_rows(comparison, nodes)
                print(f"{name} took {time.monotonic() - start:.0f} s", file=sys.stderr)


def workload_names(text: str) -> list[str]:
    names = [name.strip() for name in text.split(",")]
    for name in names:
        if name not in WORKLOADS:
            raise argparse.ArgumentTypeError(f"unknown workload '{name}'; use any of: {', '.join(WORKLOADS)}")
    return names


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench-kafka", description=__doc__)
    parser.add_argument("--runs", type=int, default=3, help="runs per measurement (default: 3)")
    parser.add_argument("--seconds", type=int, default=4, help="duration of a timed run (default: 4)")
    parser.add_argument("--nodes", type=int, choices=[1, 3], help="measure one cluster size (default: both)")
    parser.add_argument("--alone", action="store_true", help="do not measure Kafka")
    parser.add_argument(
        "--only",
        type=workload_names,
        default=list(WORKLOADS),
        metavar="WORKLOAD,...",
        help=f"any of {', '.join(WORKLOADS)} (default: all)",
    )
    arguments = parser.parse_args()
    if min(arguments.runs, arguments.seconds) < 1:
        parser.error("--runs and --seconds must be at least 1")
    enter_if_available()
    titles = ["Workload", "Nodes", "Quartet"] + ([] if arguments.alone else ["Kafka, synced", "Kafka, default"])
    print("Quartet's figure divided by Kafka's is in parentheses.\n")
    print(f"| {' | '.join(titles)} |\n|{' --- |' * len(titles)}", flush=True)
    with closing(Client()) as client:
        for nodes in [arguments.nodes] if arguments.nodes else [1, 3]:
            compare(client, nodes, arguments)


if __name__ == "__main__":
    main()
