"""Broker version 10: storage limits, the copy limit, request IDs and relocated messages."""

import json
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.reads import Read
from qa.compatibility.workloads.archives import archive, archiving
from qa.compatibility.workloads.broker import SNAPSHOT_WAIT_SECONDS
from qa.compatibility.workloads.common import PORT, TEXT, Recorded, backup, gets, has_snapshots, save_backup
from qa.servers import Node, request, running, succeed, wait_until

# The objects of the first phase are in snapshots.
PHASES = ("old", "new")
# The catalog and two queues.
RAFT_GROUPS = 3
COPY_LIMIT = "/v1/cluster/copy-limit"
BATCH_MESSAGES = 100


def write(phase: str) -> None:
    wait_until(
        "the broker has announced its version",
        lambda: request(PORT, "PUT", COPY_LIMIT, {"mib_per_second": 100 + PHASES.index(phase)}).status < 300,
    )
    succeed(PORT, "PUT", f"/v1/storage-limits/unused-{phase}.", {"bytes": 1_000_000})
    purged = f"/v1/queues/purged-{phase}"
    succeed(PORT, "PUT", purged, {})
    succeed(PORT, "POST", f"{purged}/messages", b"purged", TEXT)
    succeed(PORT, "POST", f"{purged}/purge", {}, {"idempotency-key": phase})
    succeed(PORT, "POST", f"{purged}/messages", b"kept", TEXT)
    write_relocated(f"/v1/queues/relocated-{phase}")


def write_relocated(queue: str) -> None:
    """Acknowledges all messages of a batch but the last."""
    succeed(PORT, "PUT", queue, {})
    lines = "".join(json.dumps({"data": f"{number:1000}"}) + "\n" for number in range(BATCH_MESSAGES))
    succeed(PORT, "POST", f"{queue}/messages", lines.encode(), {"content-type": "application/x-ndjson"})
    received = succeed(PORT, "POST", f"{queue}/receive", {"max": BATCH_MESSAGES - 1}).json()["messages"]
    succeed(PORT, "POST", f"{queue}/ack", {"ack_ids": [message["ack_id"] for message in received]})

    def is_relocated() -> bool:
        view = succeed(PORT, "GET", queue).json()
        return bool(view["pinned_bytes"] == view["stats"]["bytes"])

    wait_until("the last message is relocated", is_relocated, SNAPSHOT_WAIT_SECONDS)


def standalone(directory: Path) -> Recorded:
    node = Node("broker", "broker-1", PORT, "[broker]\nrelocation_delay_seconds = 1\n")
    with running([node], directory):
        write("old")
    with running([node], directory):
        wait_until(
            "each group has a snapshot", lambda: has_snapshots([node], directory, RAFT_GROUPS), SNAPSHOT_WAIT_SECONDS
        )
        with archiving([node], directory):
            write("new")
        save_backup(directory)
    reads = gets(PORT, COPY_LIMIT, "/v1/storage-limits")
    for phase in PHASES:
        reads += gets(PORT, f"/v1/queues/purged-{phase}/peek", f"/v1/queues/relocated-{phase}/peek")
    fixture = Fixture([node], reads, write=Read(PORT, "POST", "/v1/queues/relocated-old/messages", "value"))
    yield "broker-limits", (fixture, [node.name])
    yield "broker-limits-backup", backup(fixture)
    yield "broker-limits-archive", archive(fixture)
