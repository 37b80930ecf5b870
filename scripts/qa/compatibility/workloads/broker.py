"""Topics, subscriptions, queues and streams in the broker."""

from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.reads import Read
from qa.compatibility.workloads.archives import archive, archiving
from qa.compatibility.workloads.common import (
    BINARY,
    JSON,
    PORT,
    TEXT,
    Recorded,
    backup,
    gets,
    has_snapshots,
    names,
    raft_cluster,
    recovered,
    restored,
    save_backup,
)
from qa.servers import Node, running, succeed, wait_until

TOPIC = "/v1/topics/orders"
# A Raft group with little traffic takes a snapshot every 300 seconds, but 60 seconds after a restart. The workloads
# therefore restart their brokers before they wait.
SNAPSHOT_WAIT_SECONDS = 700
# Zeros take no space in a sparse archive.
FILLER = bytes(1_000_000)


def write(suffix: str) -> None:
    for number in range(6):
        headers = JSON | {"x-key": f"key-{number}", "x-attr-batch": suffix}
        succeed(PORT, "POST", f"{TOPIC}/messages", {"number": number}, headers)
        headers = TEXT | {"x-priority": str(number), "x-dedup-id": f"{suffix}-{number}"}
        succeed(PORT, "POST", "/v1/queues/jobs/messages", f"{suffix} {number}".encode(), headers)
    succeed(PORT, "POST", f"{TOPIC}/messages", BINARY, {"idempotency-key": suffix})
    succeed(PORT, "POST", "/v1/topics/latest/messages", suffix.encode(), TEXT | {"x-key": "key"})
    succeed(PORT, "POST", "/v1/queues/ordered/messages", suffix.encode(), TEXT | {"x-group": "a"})
    succeed(PORT, "POST", "/streams/log", suffix.encode(), TEXT)
    succeed(PORT, "PUT", f"/v1/queues/created-{suffix}", {"max_deliveries": 7})
    succeed(PORT, "PATCH", f"/v1/queues/created-{suffix}", {"message_ttl_seconds": 3600})
    succeed(PORT, "PATCH", f"{TOPIC}/subscriptions/billing", {"max_deliveries": 10 + len(suffix)})
    recreate_topic_and_stream(suffix)
    dead_before = dead_letters()
    settle(f"{TOPIC}/subscriptions/billing", "pull", "ack")
    settle("/v1/queues/jobs", "receive", "ack")
    settle("/v1/queues/jobs", "receive", "nack")
    wait_until("the message is a dead letter", lambda: dead_letters() > dead_before)


def recreate_topic_and_stream(suffix: str) -> None:
    """The broker remembers deleted names, so that their offsets never start again."""
    for path in (f"/v1/topics/again-{suffix}", f"/streams/again-{suffix}"):
        succeed(PORT, "PUT", path, {})
        succeed(PORT, "DELETE", path)
        succeed(PORT, "PUT", path, {})
    for number in range(3):
        succeed(PORT, "POST", f"/v1/topics/again-{suffix}/messages", {"number": number})


def dead_letters() -> int:
    return len(succeed(PORT, "GET", "/v1/queues/dead/peek").json()["messages"])


def settle(path: str, receive: str, outcome: str) -> None:
    received = succeed(PORT, "POST", f"{path}/{receive}", {"max": 1, "wait_seconds": 10}).json()
    succeed(PORT, "POST", f"{path}/{outcome}", {"ack_ids": [received["messages"][0]["ack_id"]]})


def cluster(directory: Path) -> Recorded:
    nodes = raft_cluster("broker")
    with running(nodes, directory):
        succeed(PORT, "PUT", TOPIC, {"partitions": 2})
        succeed(PORT, "PUT", "/v1/topics/latest", {"compact_by_key": True})
        succeed(PORT, "PUT", "/v1/queues/dead", {})
        succeed(PORT, "PUT", "/v1/queues/jobs", {"max_deliveries": 1, "dead_letter": "dead"})
        succeed(PORT, "PUT", "/v1/queues/ordered", {"fifo": True, "capacity": {"messages": 50}})
        succeed(PORT, "PUT", f"{TOPIC}/subscriptions/billing", {"dead_letter": "queue/dead"})
        succeed(PORT, "PUT", "/streams/log", b"", TEXT)
        write("old")
    with running(nodes, directory):
        # The catalog, four partitions, four queues and at least one group of streams.
        wait_until(
            "each group has a snapshot",
            lambda: has_snapshots(nodes, directory, 10),
            SNAPSHOT_WAIT_SECONDS,
        )
        with archiving(nodes, directory):
            write("new")
        save_backup(directory)
    reads = gets(PORT, TOPIC, "/v1/queues", f"{TOPIC}/subscriptions", "/streams/log")
    reads += gets(PORT, *(f"{TOPIC}/messages?partition={index}&from=earliest" for index in (0, 1)))
    # Compaction removes the message at offset 0 after a while.
    latest = Read(PORT, "GET", "/v1/topics/latest/messages?partition=0&from=1")
    reads.append(latest)
    for queue in ("jobs", "dead", "ordered"):
        reads += gets(PORT, f"/v1/queues/{queue}", f"/v1/queues/{queue}/peek?limit=100")
    reads += gets(PORT, f"{TOPIC}/subscriptions/billing")
    for suffix in ("old", "new"):
        reads += gets(PORT, f"/v1/topics/again-{suffix}/messages?from=earliest", f"/streams/again-{suffix}")
    fixture = Fixture(nodes, reads, write=Read(PORT, "POST", "/v1/queues/jobs/messages", "value"))
    yield "broker", (fixture, names(nodes))
    yield "broker-backup", backup(fixture)
    yield "broker-archive", archive(fixture)

    def write_after_restore() -> None:
        write("restored")
        save_backup(directory)

    # A further write supersedes the message of the compacted topic.
    reads.remove(latest)
    yield "broker-restored", restored(fixture, directory, write_after_restore)
    yield "broker-restored-backup", backup(fixture)
    yield "broker-recovered", recovered(fixture, directory, lambda: write("recovered"))


def cold_segments(directory: Path) -> Recorded:
    """Writes so many messages that the oldest segment of the WAL gets an index file."""
    node = Node("broker", "broker-1", PORT)
    with running([node], directory):
        succeed(PORT, "PUT", TOPIC, {})
        succeed(PORT, "POST", f"{TOPIC}/messages", b"oldest", TEXT)

        def fill() -> bool:
            succeed(PORT, "POST", f"{TOPIC}/messages", FILLER, {"content-type": "application/octet-stream"})
            return any((directory / node.name / "wal").glob("*.index"))

        wait_until("a segment has an index file", fill, SNAPSHOT_WAIT_SECONDS)
    reads = gets(PORT, TOPIC, f"{TOPIC}/messages?from=earliest&limit=1")
    fixture = Fixture([node], reads, write=Read(PORT, "POST", f"{TOPIC}/messages", "value"))
    yield "broker-cold", (fixture, [node.name])
