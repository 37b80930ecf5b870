"""Restores one small queue from the archive of a large broker."""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from qa.growth.client import Client, concurrently
from qa.growth.cost import KIB, MIB, format_bytes
from qa.growth.recovery.archive import ARCHIVE, TIMEOUT_SECONDS, BackupCommand, archiving, endpoints
from qa.growth.recovery.figures import report, timed
from qa.growth.run import Fault, Run
from qa.growth.server import BLOCK_BYTES
from qa.servers import wait_until

MAX_TEMPORARY_BYTES = 200 * MIB

QUEUE = "/v1/queues/wanted"
QUEUE_BYTES = 10 * MIB
JOB_BYTES = 64 * KIB
BULK_BYTES = 512 * KIB
OTHERS = ["/v1/topics/t0", "/v1/topics/t1", "/v1/queues/q0", "/v1/queues/q1"]


def files_below(directory: Path) -> list[Path]:
    return [Path(parent, name) for parent, _, names in os.walk(directory) for name in names]


def disk_bytes(files: Iterable[Path]) -> int:
    total = 0
    for file in files:
        with suppress(OSError):
            total += file.stat().st_blocks * BLOCK_BYTES
    return total


def unnamed_files(pid: int) -> list[Path]:
    """Returns the open files of a process that no directory lists."""
    files = []
    for descriptor in files_below(Path(f"/proc/{pid}/fd")):
        with suppress(OSError):
            if descriptor.stat().st_nlink == 0:
                files.append(descriptor)
    return files


def fill(client: Client, other_mib: int, jobs: list[str]) -> None:
    def send_other(number: int) -> None:
        # Random bytes keep their size in the archive.
        client.call("POST", f"{OTHERS[number % len(OTHERS)]}/messages", os.urandom(BULK_BYTES))

    concurrently(other_mib * MIB // BULK_BYTES, send_other, threads=8)
    for job in jobs:
        client.call("POST", f"{QUEUE}/messages", job.encode())


def receive_all(client: Client) -> list[str]:
    jobs: list[str] = []
    while messages := client.call("POST", f"{QUEUE}/receive", {"max": 10}).json()["messages"]:
        jobs += [message["data"] for message in messages]
        client.call("POST", f"{QUEUE}/ack", {"ack_ids": [message["ack_id"] for message in messages]})
    return jobs


def restore_one_queue(run: Run) -> None:
    broker = run.single_node("broker")
    client = broker.client
    jobs = [os.urandom(JOB_BYTES // 2).hex() for _ in range(QUEUE_BYTES // JOB_BYTES)]
    with timed(run, "fill and archive the broker"):
        client.call("PUT", QUEUE, {})
        for path in OTHERS:
            client.call("PUT", path, {"capacity" if "queues" in path else "retention": {"bytes": 2 * run.size * MIB}})
        changed_mib = run.size // 10
        fill(client, run.size - changed_mib, jobs[: len(jobs) // 2])
        with archiving(run, [broker]):
            fill(client, changed_mib, jobs[len(jobs) // 2 :])
    archive_bytes = disk_bytes(files_below(run.directory / ARCHIVE))
    report(run, "size of the archive", format_bytes(archive_bytes), passes=archive_bytes >= run.size * MIB)
    client.call("DELETE", QUEUE)

    arguments = ["restore-into", "--from", ARCHIVE, "--queue", "wanted", "--endpoint", endpoints([broker])]
    command = BackupCommand(run, "restore-into", arguments)
    samples = []

    def sample_until_done() -> bool:
        samples.append(disk_bytes(files_below(command.temporary) + unnamed_files(command.process.pid)))
        return command.has_succeeded()

    with timed(run, "restore a queue of 10 MiB"):
        wait_until("the queue is restored", sample_until_done, TIMEOUT_SECONDS)
    report(run, "temporary disk space", format_bytes(max(samples)), passes=max(samples) < MAX_TEMPORARY_BYTES)
    if receive_all(client) != jobs:
        raise Fault("the restored queue differs from the archived one")
