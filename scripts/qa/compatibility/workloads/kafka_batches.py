"""Broker version 11: stored batches, topic settings, cleaned partitions, transactions and the consumer protocol."""

from functools import partial
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.protocols import kafka, kafka_consumer_protocol
from qa.compatibility.protocols.kafka_encoding import Record
from qa.compatibility.protocols.kafka_transactions import TransactionalProducer
from qa.compatibility.reads import Read, until_served
from qa.compatibility.workloads.archives import archive, archiving
from qa.compatibility.workloads.broker import SNAPSHOT_WAIT_SECONDS
from qa.compatibility.workloads.common import (
    PORT,
    TEXT,
    Recorded,
    backup,
    gets,
    has_snapshots,
    names,
    raft_cluster,
    save_backup,
)
from qa.compatibility.workloads.kafka import KAFKA, TIMESTAMP, listener, produce, read
from qa.servers import running, succeed, wait_until

# The records of the first phase are in snapshots, and those of the second one only in the log.
PHASES = ("old", "new")
BATCHES = kafka.Partition("batches", 0)
CLEANED = kafka.Partition("cleaned", 0)
ENDED = kafka.Partition("ended", 0)
OPEN = {phase: kafka.Partition(f"open-{phase}", 0) for phase in PHASES}
NEXT_EPOCH = {phase: kafka.Partition(f"next-epoch-{phase}", 0) for phase in PHASES}
SETTINGS: dict[str, dict[str, str]] = {
    BATCHES.topic: {"compression.type": "gzip", "retention.bytes": "1000000", "max.message.bytes": "500000"},
    # The cleaner must have nothing left to remove in any year in which the fixture is opened.
    CLEANED.topic: {
        "cleanup.policy": "compact",
        "delete.retention.ms": "4000000000000",
        "max.compaction.lag.ms": "100",
        "segment.ms": "100",
    },
    ENDED.topic: {},
} | {partition.topic: {} for partition in (*OPEN.values(), *NEXT_EPOCH.values())}
# The catalog, the partitions, a shard of the groups and a shard of the transactions.
RAFT_GROUPS = 1 + len(SETTINGS) + 2


def write(phase: str) -> None:
    timestamp = TIMESTAMP + 1000 * PHASES.index(phase)
    produce(BATCHES, [Record("late", phase, timestamp + 10), Record("early", phase, timestamp, [["header", phase]])])
    succeed(PORT, "POST", f"/v1/topics/{BATCHES.topic}/messages", b"compressed by the broker " * 20, TEXT)
    write_cleaned(phase)
    write_transactions(phase)
    write_with_next_epoch(phase)
    member = until_served(lambda: kafka_consumer_protocol.join(KAFKA, f"consumers-{phase}", BATCHES.topic))
    kafka_consumer_protocol.commit(member, BATCHES, 1)


def write_cleaned(phase: str) -> None:
    """Leaves a batch with gaps and a tombstone, and removes another batch."""
    produce(CLEANED, [Record(key, "first", TIMESTAMP) for key in ("replaced", f"kept-{phase}", f"deleted-{phase}")])
    produce(CLEANED, [Record("replaced", "second", TIMESTAMP)])
    produce(CLEANED, [Record("replaced", phase, TIMESTAMP), Record(f"deleted-{phase}", None, TIMESTAMP)])

    def is_cleaned() -> bool:
        keys = [record.key for record in until_served(lambda: kafka.fetch_all(KAFKA, CLEANED))]
        return len(keys) == len(set(keys))

    wait_until("the partition is cleaned", is_cleaned)


def write_transactions(phase: str) -> None:
    """One producer commits a transaction, aborts the next one, and leaves the third one open."""
    producer = until_served(lambda: TransactionalProducer.start(KAFKA, f"producer-{phase}"))

    def begin(partition: kafka.Partition, value: str, offset: int) -> None:
        until_served(lambda: producer.produce(partition, [Record(phase, value, TIMESTAMP)]))
        until_served(lambda: producer.send_offset(f"processors-{phase}", BATCHES, offset))

    begin(ENDED, "committed", offset=1)
    until_served(producer.commit)
    begin(ENDED, "aborted", offset=2)
    until_served(producer.abort)
    begin(OPEN[phase], "open", offset=3)


def write_with_next_epoch(phase: str) -> None:
    """Leaves a transactional ID record of version 2."""
    producer = until_served(lambda: TransactionalProducer.start(KAFKA, f"next-epoch-{phase}"))
    until_served(lambda: producer.produce(NEXT_EPOCH[phase], [Record(phase, "committed", TIMESTAMP)]))
    until_served(producer.commit_and_end_epoch)


def reads() -> list[Read]:
    listed = [read("fetch", partition) for partition in (BATCHES, CLEANED, ENDED, *OPEN.values())]
    listed += [read("fetch-committed", partition) for partition in (ENDED, *OPEN.values())]
    listed += [read("offset-at", BATCHES, timestamp=TIMESTAMP + delay) for delay in (5, 11)]
    for partition in (BATCHES, CLEANED):
        listed.append(read("settings", partition, keys=list(SETTINGS[partition.topic])))
    for partition in (BATCHES, CLEANED, ENDED):
        listed += gets(PORT, f"/v1/topics/{partition.topic}/messages?partition=0&from=earliest")
    for phase in PHASES:
        listed.append(read("group-type", BATCHES, group=f"consumers-{phase}"))
        listed.append(read("committed", BATCHES, group=f"consumers-{phase}"))
        listed.append(read("replace-producer", OPEN[phase], transactional_id=f"producer-{phase}"))
        listed.append(read("replace-producer", NEXT_EPOCH[phase], transactional_id=f"next-epoch-{phase}"))
        listed.append(read("committed", BATCHES, group=f"processors-{phase}"))
    return listed


def cluster(directory: Path) -> Recorded:
    nodes = raft_cluster("broker")
    for index, node in enumerate(nodes):
        node.settings += listener(KAFKA + index)
    with running(nodes, directory):
        for topic, settings in SETTINGS.items():
            until_served(partial(kafka.create_topic, KAFKA, topic, 1, settings))
        write("old")
    with running(nodes, directory):
        wait_until(
            "each group has a snapshot", lambda: has_snapshots(nodes, directory, RAFT_GROUPS), SNAPSHOT_WAIT_SECONDS
        )
        with archiving(nodes, directory):
            write("new")
        save_backup(directory)
    fixture = Fixture(nodes, reads(), write=read("produce", BATCHES))
    yield "kafka-batches", (fixture, names(nodes))
    yield "kafka-batches-backup", backup(fixture, listener(KAFKA))
    yield "kafka-batches-archive", archive(fixture, listener(KAFKA))
