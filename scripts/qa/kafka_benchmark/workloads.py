"""The measurements. In each round the systems alternate, so that a change in the machine's speed affects all."""

import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from .client import Client
from .clusters import Cluster

BATCH_BYTES = {"16 KiB": 16384, "256 KiB": 262144}
CODECS = ("zstd", "lz4")
JSON_RECORDS = 100_000
WIDE_TOPICS = ("wide-0", "wide-1", "wide-2")
WIDE_TOPIC_PARTITIONS = 800
# The time in which a restarted node catches up.
REJOIN_SECONDS = 5
# The time in which the followers of new partitions start to replicate.
SETTLE_SECONDS = 5


@dataclass(frozen=True)
class Column:
    cluster: Cluster
    synced: bool = False
    """Whether Kafka is set to sync each write. Quartet always does."""


@dataclass(frozen=True)
class Sample:
    row: str
    column: Column
    value: float


@dataclass
class Comparison:
    client: Client
    columns: list[Column]
    runs: int
    seconds: int
    results: dict[str, dict[Column, list[float]]] = field(default_factory=dict)

    @property
    def default_columns(self) -> list[Column]:
        return [column for column in self.columns if not column.synced]

    def record(self, sample: Sample) -> None:
        self.results.setdefault(sample.row, defaultdict(list))[sample.column].append(sample.value)

    def repeat(self, run_round: Callable[[], Iterator[Sample]], *, warm_up: bool = True) -> None:
        """A round to warm up lets the JVMs compile their code."""
        if warm_up:
            list(run_round())
        for _ in range(self.runs):
            for sample in run_round():
                self.record(sample)

    def measure_sizes(self) -> None:
        def run_round() -> Iterator[Sample]:
            for codec in CODECS:
                for column in self.default_columns:
                    topic = self.client.new_topic(column.cluster)
                    before = column.cluster.written_bytes_per_node()
                    self.client.call(topic, "produce-json", codec, JSON_RECORDS)
                    received = self.client.call(topic, "received-bytes")
                    written = column.cluster.written_bytes_per_node() - before
                    yield Sample(f"KiB on the disk of a node, {codec}", column, written / 1024)
                    yield Sample(f"KiB that a consumer receives, {codec}", column, received / 1024)

        self.repeat(run_round, warm_up=False)

    def measure_rates(self) -> None:
        def run_round() -> Iterator[Sample]:
            for size, batch_bytes in BATCH_BYTES.items():
                for column in self.columns:
                    topic = self.client.new_topic(column.cluster, synced=column.synced)
                    produced = self.client.call(topic, "produce", batch_bytes, self.seconds)
                    yield Sample(f"Produce, batches of {size}: records/s", column, produced)
                    # The next measurement must not pay for writes that this one has left in the page cache.
                    os.sync()
                    yield Sample(f"Consume, batches of {size}: records/s", column, self.client.call(topic, "consume"))
                    self.client.call(topic, "delete")

        self.repeat(run_round)
        for column in self.default_columns:
            self.record(Sample("Peak memory of a node: MiB", column, column.cluster.peak_resident_mib()))

    def measure_transactions(self) -> None:
        def run_round() -> Iterator[Sample]:
            for column in self.columns:
                topic = self.client.new_topic(column.cluster, synced=column.synced)
                if column.cluster.kafka:
                    self.client.call(topic, "sync-transaction-log", column.synced)
                rate = self.client.call(topic, "transact", self.seconds)
                yield Sample("Transactions of 100 records per second", column, rate)
                os.sync()
                self.client.call(topic, "delete")

        self.repeat(run_round)

    def measure_failover(self) -> None:
        def run_round() -> Iterator[Sample]:
            for column in self.default_columns:
                cluster = column.cluster
                leader = int(self.client.call(self.client.new_topic(cluster), "fail-over"))
                seconds = self.client.call(cluster.processes[leader].pid)
                yield Sample("Leader killed: ms to the next record", column, 1000 * seconds)
                cluster.processes[leader].wait()
                cluster.restart(leader)
                time.sleep(REJOIN_SECONDS)

        if len(self.columns[0].cluster.ports) > 1:
            self.repeat(run_round, warm_up=False)

    def measure_list_offsets(self) -> None:
        for column in self.default_columns:
            for topic in WIDE_TOPICS:
                self.client.create(column.cluster, topic, partitions=WIDE_TOPIC_PARTITIONS)
        time.sleep(SETTLE_SECONDS)

        def run_round() -> Iterator[Sample]:
            for column in self.default_columns:
                target = f"{column.cluster.bootstrap} {','.join(WIDE_TOPICS)}"
                partitions = self.client.call(target, "prepare-list-offsets", WIDE_TOPIC_PARTITIONS)
                before = column.cluster.cpu_seconds()
                calls = self.client.call(target, "list-offsets", self.seconds)
                microseconds = (column.cluster.cpu_seconds() - before) * 1e6 / calls
                yield Sample(f"ListOffsets of {partitions:,.0f} partitions: µs of CPU time", column, microseconds)

        self.repeat(run_round)


# Sizes come first, because a node deletes or reuses the files of earlier workloads. The many partitions of
# ListOffsets would slow down any later workload.
WORKLOADS = {
    "sizes": Comparison.measure_sizes,
    "rates": Comparison.measure_rates,
    "transactions": Comparison.measure_transactions,
    "failover": Comparison.measure_failover,
    "list-offsets": Comparison.measure_list_offsets,
}
