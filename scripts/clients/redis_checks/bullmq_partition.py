"""Runs BullMQ jobs through a partition of the primary, and counts the acknowledged jobs that never run.

The producer is cut off together with the primary. The worker stays with the other two nodes.
"""

import subprocess
import tempfile
from dataclasses import dataclass

import redis
from qa.servers import wait_until

from . import partition
from .cluster import SOURCES, TOOLS, accepts_writes, find_primary

JOBS = 10_000
DRAIN_SECONDS = 300
PROGRAM = ["env", f"NODE_PATH={TOOLS}/bullmq/node_modules", "node", str(SOURCES / "bullmq_partition.cjs")]


@dataclass
class Outcome:
    acknowledged: int
    lost: int
    repeated_runs: int


def is_drained(client: redis.Redis) -> bool:
    try:
        return not client.exists("bull:jobs:wait", "bull:jobs:active")
    except redis.RedisError:
        return False


def run_jobs(sentinels: list[tuple[str, int]], launcher: list[str]) -> Outcome:
    client = find_primary(sentinels)
    wait_until("the group has a primary", lambda: accepts_writes(client))
    addresses = [f"{host}:{port}" for host, port in sentinels]
    seconds = partition.BEFORE_SECONDS + partition.CUT_SECONDS + partition.AFTER_SECONDS
    produce = [*launcher, *PROGRAM, "produce", str(JOBS), str(seconds), *addresses]
    with (
        tempfile.TemporaryFile("w+") as added,
        tempfile.TemporaryFile("w+") as started,
        subprocess.Popen([*PROGRAM, "work", *addresses], stdout=started) as worker,
        subprocess.Popen(produce, stdout=added) as producer,
    ):
        try:
            partition.cut_cable()
            if producer.wait() != 0:
                raise RuntimeError("the producer has failed")
            client = find_primary(sentinels[::-1])
            wait_until("the worker has run all jobs", lambda: is_drained(client), DRAIN_SECONDS)
        finally:
            producer.kill()
            worker.kill()
        added.seek(0)
        started.seek(0)
        acknowledged = set(added.read().split())
        runs = started.read().split()
    return Outcome(len(acknowledged), len(acknowledged - set(runs)), len(runs) - len(set(runs)))


def report() -> None:
    print("| BullMQ, primary cut off with its producer | Acknowledged | Lost | Ran again |\n| --- | --- | --- | --- |")
    for name, outcome in partition.compare(run_jobs):
        print(f"| {name} | {outcome.acknowledged:,} | {outcome.lost:,} | {outcome.repeated_runs:,} |", flush=True)
