"""Compares the brokers' Kafka listener with Kafka, and prints the medians as Markdown."""

import argparse
import itertools
import os
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

from qa.namespaces import enter_if_available

from .clusters import JAVA, SYSTEMS, Cluster

BATCH_BYTES = {"16 KiB": 16384, "256 KiB": 262144}
# The time in which a restarted node catches up.
REJOIN_SECONDS = 5

Samples = dict[str, dict[str, list[float]]]
"""The results of each workload for each column."""


class Client:
    """The process of `Client.java`."""

    def __init__(self) -> None:
        command = [*JAVA, str(Path(__file__).with_name("Client.java"))]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.topics = (f"topic-{number}" for number in itertools.count())

    def call(self, *words: object) -> float:
        assert self.process.stdout is not None
        print(*words, file=self.process.stdin, flush=True)
        return float(self.process.stdout.readline() or sys.exit("error: the client has failed"))

    def new_topic(self, cluster: Cluster, column: str) -> str:
        """Returns the first words of the commands for the topic."""
        topic = f"{cluster.bootstrap} {next(self.topics)}"
        self.call(topic, "create", len(cluster.ports), column.split()[-1])
        return topic

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


def measure_rates(client: Client, columns: dict[str, Cluster], seconds: int, samples: Samples) -> None:
    # The systems alternate, so that a slow change in the machine's speed affects all of them.
    for (size, batch_bytes), (column, cluster) in itertools.product(BATCH_BYTES.items(), columns.items()):
        topic = client.new_topic(cluster, column)
        samples[f"Produce, batches of {size}"][column].append(client.call(topic, "produce", batch_bytes, seconds))
        # The next measurement must not pay for writes that this one has left in the page cache.
        os.sync()
        samples[f"Consume those batches of {size}"][column].append(client.call(topic, "consume"))
        client.call(topic, "delete")


def measure_failover(client: Client, cluster: Cluster, runs: int) -> list[float]:
    results = []
    for _ in range(runs):
        leader = int(client.call(client.new_topic(cluster, "default"), "fail-over"))
        results.append(1000 * client.call(cluster.processes[leader].pid))
        cluster.processes[leader].wait()
        cluster.restart(leader)
        time.sleep(REJOIN_SECONDS)
    return results


def compare(client: Client, nodes: int, arguments: argparse.Namespace) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        columns: dict[str, Cluster] = {}
        for system in ["Quartet"] if arguments.alone else SYSTEMS:
            cluster = stack.enter_context(closing(Cluster(system, nodes, directory)))
            columns |= {"Kafka, synced": cluster, "Kafka, default": cluster} if system == "Kafka" else {system: cluster}
        # The first round only warms up the JVMs.
        measure_rates(client, columns, arguments.seconds, defaultdict(lambda: defaultdict(list)))
        samples: Samples = defaultdict(lambda: defaultdict(list))
        for _ in range(arguments.runs):
            measure_rates(client, columns, arguments.seconds, samples)
        for column, cluster in columns.items():
            samples["Peak resident MiB of a node"][column] = [cluster.peak_resident_mib()]
        for column, cluster in columns.items():
            if nodes > 1 and column != "Kafka, synced":
                samples["Leader killed: ms to the next record"][column] = measure_failover(
                    client, cluster, arguments.runs
                )
    print(f"\n| {nodes} node(s) | {' | '.join(columns)} |\n|{' --- |' * (len(columns) + 1)}")
    for workload, results in samples.items():
        ours, *others = (median(results[column] or [0]) for column in columns)
        cells = [f"{other:,.0f} ({ours / other:.2f})" if other else "" for other in others]
        print(f"| {' | '.join([workload, f'{ours:,.0f}', *cells])} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench-kafka", description=__doc__)
    parser.add_argument("--runs", type=int, default=3, help="runs per measurement (default: 3)")
    parser.add_argument("--seconds", type=int, default=4, help="duration of a producer's run (default: 4)")
    parser.add_argument("--nodes", type=int, choices=[1, 3], help="measure one cluster size (default: both)")
    parser.add_argument("--alone", action="store_true", help="do not measure Kafka")
    arguments = parser.parse_args()
    if min(arguments.runs, arguments.seconds) < 1:
        parser.error("--runs and --seconds must be at least 1")
    enter_if_available()
    print("Records of 1 KiB per second in one partition, and Quartet's figure divided by Kafka's in parentheses.")
    with closing(Client()) as client:
        for nodes in [arguments.nodes] if arguments.nodes else [1, 3]:
            compare(client, nodes, arguments)


if __name__ == "__main__":
    main()
