"""Kills the leader while one follower catches up, so that the quorum needs that follower."""

import os
import time
from contextlib import ExitStack

from qa.growth.client import concurrently
from qa.growth.cost import MIB
from qa.servers import wait_until

from ..case import Case, Result
from ..cluster import running
from ..history import format_seconds
from ..probes import Probes

MAX_RECOVERY_SECONDS = 2
TARGET = f"writes resume within {MAX_RECOVERY_SECONDS} s"
VALUE_BYTES = MIB // 4
WRITERS = 8
SHARE_BEFORE_KILL = 0.1


def measure(case: Case) -> Result:
    backlog_bytes = case.options.copy_mib * MIB
    with running(case) as cluster:
        leader = cluster.leader()
        lagging = cluster.follower()
        lagging.process.kill()
        value = os.urandom(VALUE_BYTES)

        def write(number: int) -> None:
            leader.admin.call(*cluster.write_request(f"value-{number:08}"), value)

        started = time.monotonic()
        concurrently(backlog_bytes // VALUE_BYTES, write, WRITERS)
        print(f"{lagging.name} has missed {case.options.copy_mib} MiB in {time.monotonic() - started:.0f} s")
        before = lagging.host.received_bytes()

        def copied_share() -> float:
            return (lagging.host.received_bytes() - before) / backlog_bytes

        with ExitStack() as stack:
            # The leadership can move during the copy, so either node may be the survivor.
            writers = {node: stack.enter_context(Probes(cluster, [node.url])) for node in cluster.peers_of(lagging)}
            for probes in writers.values():
                probes.warm_up()
            cluster.start_again(lagging)
            timeout_seconds = case.options.timeout_seconds
            wait_until("the copy is under way", lambda: copied_share() >= SHARE_BEFORE_KILL, timeout_seconds)
            leader = cluster.leader()
            writers.pop(leader).stopped.set()
            [(survivor, probes)] = writers.items()
            since = time.monotonic()
            leader.process.kill()
            if copied_share() >= 1:
                raise RuntimeError("the copy ended before the leader was killed; raise --copy-mib")
            print(f"{leader.name} is killed after {copied_share():.0%} of the copy")
            seconds = probes.await_recovery(since, case.options)
            print(f"writes to {survivor.name}: {probes.describe_failures(since)}")
            print(f"{lagging.name} has received {copied_share():.0%} after {time.monotonic() - since:.0f} s")
    return Result(f"{format_seconds(seconds)} with {case.options.copy_mib} MiB", seconds <= MAX_RECOVERY_SECONDS)
