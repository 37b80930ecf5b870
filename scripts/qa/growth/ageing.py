"""The replica's costs after many changes, which must follow the live data and not its history."""

import os
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial

from qa.growth.client import concurrently
from qa.growth.cost import KIB, MAX_GROWTH, MIB, Resource, format_bytes, format_seconds
from qa.growth.disk import MAX_DISK_BYTES_PER_LIVE_BYTE
from qa.growth.redis_node import RedisNode
from qa.growth.run import Dimension, Fault, Run

LIVE_ELEMENTS = 200
VALUE = "v" * 100
READS_PER_SAMPLE = 50
SAMPLES = 5
MAX_SAMPLE_SECONDS = 0.1
SETTLE_SECONDS = 22
"""Long enough for a checkpoint and the next pass of the compaction job."""

LARGE_VALUE_BYTES = 32 * KIB
HOT_KEYS = 100
STEADY_PUTS_PER_SECOND = 128
RECLAIM_SECONDS = 120
SPARE_ENGINE_BYTES = 32 * MIB


@dataclass(frozen=True)
class Shape:
    """Data that keeps its size while it changes. Each `{}` in a command stands for the number of an element."""

    add: list[str]
    remove: list[str]
    reads: dict[str, str]
    """The command or the REST path of each read, by its name in the report."""


SHAPES = [
    Shape([f"HSET hash f{{}} {VALUE}"], ["HDEL hash f{}"], {"`HGETALL`, replaced fields": "HGETALL hash"}),
    Shape(["SADD set m{}"], ["SREM set m{}"], {"`SMEMBERS`": "SMEMBERS set", "`SRANDMEMBER`": "SRANDMEMBER set"}),
    Shape([f"RPUSH list {VALUE}"], ["LPOP list"], {"`LRANGE`": "LRANGE list 0 -1"}),
    Shape(
        ["ZADD zset {} m{}"], ["ZREM zset m{}"], {"`ZRANGE`": "ZRANGE zset 0 -1", "`ZSCAN`": "ZSCAN zset 0 COUNT 500"}
    ),
    Shape(
        [f"XADD stream MAXLEN {LIVE_ELEMENTS} {{}}-1 job {VALUE}", "XREADGROUP GROUP group worker STREAMS stream >"],
        ["XACK stream group {}-1"],
        {"`XRANGE`": "XRANGE stream - +", "`XPENDING`": "XPENDING stream group - + 500"},
    ),
    Shape(
        [f"SET key/{{}} {VALUE}"],
        ["DEL key/{}"],
        {
            "`SCAN`": "SCAN 0 COUNT 500",
            "`KEYS`": "KEYS *",
            "`RANDOMKEY`": "RANDOMKEY",
            "REST listing": "/v1/kv?prefix=key/",
        },
    ),
]
READS = {"`HGETALL`, updated fields": "HGETALL counters"} | {
    name: read for shape in SHAPES for name, read in shape.reads.items()
}


def numbered(templates: Iterable[str], number: int) -> Iterator[str]:
    return (template.replace("{}", str(number)) for template in templates)


def history(numbers: range) -> Iterator[str]:
    """Adds the elements `numbers` to each shape, and removes all but the last `LIVE_ELEMENTS`.

    The removals lag by 10% of the elements, so that many of those reach the disk first.
    """
    yield "XGROUP CREATE stream group 0 MKSTREAM"
    adds = [command for shape in SHAPES for command in shape.add]
    removes = [command for shape in SHAPES for command in shape.remove]
    backlog = max(LIVE_ELEMENTS, len(numbers) // 10)
    for number in numbers:
        yield from [f"HINCRBY counters c{number % LIVE_ELEMENTS} 1"] * 2
        yield from numbered(adds, number)
        if number - backlog in numbers:
            yield from numbered(removes, number - backlog)
    for number in numbers[-backlog:-LIVE_ELEMENTS]:
        yield from numbered(removes, number)


def cpu_seconds_per_read(node: RedisNode, read: str) -> float:
    send: Callable[[], object] = partial(node.execute, [read])
    if read.startswith("/"):
        send = partial(node.server.client.call, "GET", read)
    before = node.server.cpu_seconds()
    deadline = time.monotonic() + MAX_SAMPLE_SECONDS
    count = 0
    while count == 0 or (count < READS_PER_SAMPLE and time.monotonic() < deadline):
        send()
        count += 1
    return (node.server.cpu_seconds() - before) / count


def compare_reads(run: Run, new: RedisNode, aged: RedisNode, moment: str) -> list[str]:
    """Records each read's cost on `aged` relative to `new`, and describes those that have grown too much."""
    faults = []
    for name, read in READS.items():
        samples = [[cpu_seconds_per_read(node, read) for node in (new, aged)] for _ in range(SAMPLES)]
        # The cheapest sample has the least background work in it.
        new_seconds, aged_seconds = map(min, zip(*samples, strict=True))
        run.record(f"{name}, {moment}", Resource.RELATIVE_CPU, aged_seconds / new_seconds, 1)
        if aged_seconds > MAX_GROWTH * new_seconds:
            faults.append(f"{name} takes {format_seconds(aged_seconds)} instead of {format_seconds(new_seconds)}")
    return faults


def aged_reads(run: Run) -> None:
    """Both nodes end with the same elements, but only one has had the changes."""
    numbers = range(LIVE_ELEMENTS + run.size // 2)
    aged = RedisNode(run, "aged")
    new = RedisNode(run, "new")
    aged.execute(history(numbers))
    new.execute(history(numbers[-LIVE_ELEMENTS:]))
    settled = time.monotonic() + SETTLE_SECONDS
    compare_reads(run, new, aged, "immediately")
    time.sleep(max(0, settled - time.monotonic()))
    if faults := compare_reads(run, new, aged, f"after {SETTLE_SECONDS} s"):
        raise Fault("; ".join(faults))


def disk_under_writes(run: Run) -> None:
    """Deletes 90% of the keys, and then overwrites a few others at 4 MiB per second until the space has returned."""
    replica = run.single_node("replica")

    def put(key: str) -> None:
        replica.client.call("PUT", f"/v1/kv/{key}", os.urandom(LARGE_VALUE_BYTES))

    def put_initial(number: int) -> None:
        put(f"permanent/{number}" if number % 10 == 0 else f"bulk/{number}")

    concurrently(run.size * MIB // LARGE_VALUE_BYTES, put_initial)
    replica.client.call("DELETE", "/v1/kv/bulk/?prefix=true")
    live_bytes = run.size * MIB // 10 + HOT_KEYS * LARGE_VALUE_BYTES
    limit = MAX_DISK_BYTES_PER_LIVE_BYTE * live_bytes + SPARE_ENGINE_BYTES
    started = time.monotonic()
    for second in range(1, RECLAIM_SECONDS + 1):
        concurrently(STEADY_PUTS_PER_SECOND, lambda number: put(f"hot/{number % HOT_KEYS}"))
        time.sleep(max(0, started + second - time.monotonic()))
        used = replica.disk_bytes("state")
        if second >= SETTLE_SECONDS and used <= limit:
            break
    run.record("1 MiB that was written", Resource.DISK, used, run.size)
    if used > limit:
        raise Fault(f"the engine uses {format_bytes(used)} for {format_bytes(live_bytes)} after {RECLAIM_SECONDS} s")


DIMENSIONS = [
    Dimension("ageing-reads", "changes of each type", 100_000, aged_reads),
    Dimension("ageing-disk", "MiB on a replica node", 100, disk_under_writes, waits_for_timers=True),
]
