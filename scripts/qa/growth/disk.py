"""What idle nodes do with their disks: the space that they reclaim, and the snapshots that they write."""

import os
import time
from collections.abc import Sequence

from qa.growth.broker import BULK_MESSAGE, BULK_MESSAGES_PER_MIB, publish_mib
from qa.growth.client import concurrently
from qa.growth.cost import KIB, MIB, Resource, format_bytes
from qa.growth.run import Dimension, Fault, Run
from qa.growth.server import Server

RECLAIM_SECONDS = 600
SNAPSHOT_TIMER_SECONDS = 300
MAX_DISK_BYTES_PER_LIVE_BYTE = 2

SPARE_BYTES = 232 * MIB
"""What a node keeps whatever it stores: three WAL segments of 64 MiB, the reserve of 32 MiB, and small files."""

REPLICA_LOG_BYTES = 256 * MIB
"""The default of `store.log_retention_bytes`."""


def wait_for_reclaim(run: Run, servers: Sequence[Server], live_bytes: int, spare_bytes: int = SPARE_BYTES) -> None:
    """Restarts one node, because it must not forget the deletes, and waits until every node is within the bound."""
    deadline = time.monotonic() + RECLAIM_SECONDS
    servers[-1].kill()
    servers[-1].start_again()
    limit = MAX_DISK_BYTES_PER_LIVE_BYTE * live_bytes + spare_bytes
    while (used := max(server.disk_bytes() for server in servers)) > limit and time.monotonic() < deadline:
        time.sleep(5)
    run.record("1 MiB that was written", Resource.DISK, used, run.size)
    if used > limit:
        raise Fault(f"a node uses {format_bytes(used)} for {format_bytes(live_bytes)} after {RECLAIM_SECONDS} s")


def purged_topics(run: Run) -> None:
    """Each topic holds less than the log between two snapshots."""
    brokers = run.brokers(3)
    client = brokers[0].client
    mib_per_topic = 10
    topics = [f"t{number}" for number in range(1 + run.size // mib_per_topic)]
    for topic in topics:
        client.call("PUT", f"/v1/topics/{topic}", {})
    publish_mib(client, run.size, topics)
    for topic in topics:
        client.call("POST", f"/v1/topics/{topic}/purge", {"before": "latest"})
    wait_for_reclaim(run, brokers, live_bytes=0)


def deleted_topic(run: Run) -> None:
    """The remaining topic has a quarter of every WAL segment."""
    broker = run.single_node("broker")
    for topic in ("permanent", "bulk"):
        broker.client.call("PUT", f"/v1/topics/{topic}", {})
    publish_mib(broker.client, run.size, ["permanent", "bulk", "bulk", "bulk"])
    broker.client.call("DELETE", "/v1/topics/bulk")
    wait_for_reclaim(run, [broker], live_bytes=run.size * MIB // 4)


def acknowledged_messages(run: Run) -> None:
    """One delayed message outlives each batch of 100."""
    broker = run.single_node("broker")
    client = broker.client
    data = "m" * (10 * KIB)
    batch = [{"data": data, "delay_ms": 86_400_000}] + [{"data": data}] * 99
    client.call("PUT", "/v1/queues/q", {})
    for _ in range(run.size):
        client.post_lines("/v1/queues/q/messages", batch)
        while messages := client.call("POST", "/v1/queues/q/receive", {"max": len(batch)}).json()["messages"]:
            client.call("POST", "/v1/queues/q/ack", {"ack_ids": [message["ack_id"] for message in messages]})
    wait_for_reclaim(run, [broker], live_bytes=run.size * len(data))


def deleted_keys(run: Run) -> None:
    """One key in ten remains."""
    replica = run.single_node("replica")

    def put(number: int) -> None:
        prefix = "permanent" if number % 10 == 0 else "bulk"
        replica.client.call("PUT", f"/v1/kv/{prefix}/{number}", os.urandom(len(BULK_MESSAGE)))

    concurrently(run.size * BULK_MESSAGES_PER_MIB, put, threads=4)
    replica.client.call("DELETE", "/v1/kv/bulk/?prefix=true")
    wait_for_reclaim(run, [replica], live_bytes=run.size * MIB // 10, spare_bytes=SPARE_BYTES + REPLICA_LOG_BYTES)


def periodic_snapshot(run: Run) -> None:
    coordinator = run.single_node("coordinator")
    client = coordinator.client
    concurrently(run.size, lambda number: client.call("PUT", f"/v1/kv/large/{number}", os.urandom(MIB)), threads=2)
    # The first snapshot of the timer can still belong to those puts.
    time.sleep(SNAPSHOT_TIMER_SECONDS + 10)
    before = coordinator.usage()
    client.call("PUT", "/v1/kv/small", b"v")
    time.sleep(SNAPSHOT_TIMER_SECONDS + 10)
    run.record("one put in 5 minutes", Resource.WRITTEN, coordinator.usage().since(before).written_bytes, 1)


DIMENSIONS = [
    Dimension("disk-purged-topics", "MiB on 3 brokers", 100, purged_topics, waits_for_timers=True),
    Dimension("disk-deleted-topic", "MiB", 150, deleted_topic, waits_for_timers=True),
    Dimension("disk-acknowledged-messages", "MiB", 100, acknowledged_messages, waits_for_timers=True),
    Dimension("disk-deleted-keys", "MiB on a replica node", 100, deleted_keys, waits_for_timers=True),
    Dimension("disk-periodic-snapshot", "MiB on a coordinator", 20, periodic_snapshot, waits_for_timers=True),
]
