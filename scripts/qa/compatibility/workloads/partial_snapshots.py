"""Nodes that were stopped while they received a snapshot."""

import time
from contextlib import ExitStack
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.workloads import coordinator, replica
from qa.compatibility.workloads.broker import FILLER
from qa.compatibility.workloads.common import PORT, PUT_KEY, TEXT, Recorded, gets, names, raft_cluster
from qa.servers import TIMEOUT_SECONDS, Node, request, running, start, succeed, wait_until

FILLER_KEYS = 12
POLL_SECONDS = 0.001


def fill() -> None:
    """The keys `a` and `z` are at the two ends of a snapshot."""
    for key in "az":
        succeed(PORT, "PUT", f"/v1/kv/{key}", key.encode(), TEXT)
    for number in range(FILLER_KEYS):
        succeed(PORT, "PUT", f"/v1/kv/large/{number}", FILLER)


def interrupt_download(node: Node, directory: Path) -> None:
    """Runs the node until it has a part of the snapshot. The download is not throttled, so it polls often."""

    def has_part() -> bool:
        parts = (directory / node.name).rglob("*.partial.snapshot-new")
        return any(path.stat().st_size >= len(FILLER) for path in parts)

    deadline = time.monotonic() + TIMEOUT_SECONDS
    with start(node, directory):
        while not has_part() and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
    if not has_part():
        raise RuntimeError(f"{node.name} has no partial snapshot; record again")


def is_compacted() -> bool:
    succeed(PORT, "PUT", "/v1/kv/busy", b"busy")
    return bool(succeed(PORT, "GET", "/v1/replication").json()["first_index"] > FILLER_KEYS // 2)


def has_copied_records(node: Node) -> bool:
    # A resync is throttled only while clients write.
    succeed(PORT, "PUT", "/v1/kv/busy", b"busy")
    try:
        copies = request(node.port, "GET", "/v1/replication").json().get("copies", [])
    except OSError:
        return False
    return any(copy["bytes_copied"] >= 2 * len(FILLER) for copy in copies)


def raft_download(directory: Path) -> Recorded:
    def has_large_snapshot(node: Node) -> bool:
        snapshots = (directory / node.name).rglob("*.snapshot")
        return any(path.stat().st_size >= FILLER_KEYS // 2 * len(FILLER) for path in snapshots)

    nodes = raft_cluster("coordinator", coordinator.SETTINGS)
    *others, lagging = nodes
    with running(nodes, directory):
        succeed(PORT, "PUT", "/v1/kv/first", b"first")
    with running(others, directory):
        # A leader keeps the log since its previous snapshot, so it needs several of them.
        for _ in range(3):
            coordinator.fill()
        fill()
        coordinator.fill()
        wait_until("each node has a large snapshot", lambda: all(map(has_large_snapshot, others)))
    with running(others, directory):
        interrupt_download(lagging, directory)
    reads = gets(lagging.port, "/v1/kv/a", "/v1/kv/z")
    yield "coordinator-partial-snapshot", (Fixture(nodes, reads, write=PUT_KEY), names(nodes))


def replica_resync(directory: Path) -> Recorded:
    nodes = [Node("replica", f"replica-{index + 1}", PORT + 2 * index) for index in range(3)]
    for node, role in zip(nodes, ("primary", "replica", "replica"), strict=True):
        node.settings = f'[replication]\nrole = "{role}"\ncopy_mib_per_second = 2\n{replica.members(nodes)}'
        node.settings += "[store]\nlog_retention_bytes = 0\nlog_pinned_bytes = 0\n"
    *others, lagging = nodes
    with running(nodes, directory):
        succeed(PORT, "PUT", "/v1/kv/first", b"first")
    with ExitStack() as stack:
        with running(others, directory):
            fill()
            wait_until("the log is compacted", is_compacted)
            receiver = stack.enter_context(start(lagging, directory))
            wait_until("the resync has copied records", lambda: has_copied_records(lagging))
        # The receiver stores its records when the source is gone, and a shutdown waits for that.
        receiver.terminate()
        receiver.wait()
    if not any((directory / lagging.name).rglob("PARTIAL-RESYNC")):
        raise RuntimeError(f"{lagging.name} has no partial snapshot; record again")
    reads = gets(lagging.port, "/v1/kv/a?consistency=eventual", "/v1/kv/z?consistency=eventual")
    yield "replica-partial-snapshot", (Fixture(nodes, reads, write=PUT_KEY), names(nodes))
