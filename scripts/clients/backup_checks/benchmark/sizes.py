"""A large service: the peak memory of its archiver and of a restore, and the time of that restore."""

import base64
import os
import random
import re
import shutil
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from clients.backup_checks.benchmark.deployment import Deployment, deploy
from clients.backup_checks.cluster import Cluster
from clients.backup_checks.sharded_cluster import ShardedCluster
from qa import servers

MAX_COORDINATOR_MIB = 1536
"""The default quota of 2 GiB also covers the keys and their overhead."""
VALUE_BYTES = 4096
BATCH_VALUES = 128
BATCHES_PER_MIB = (1 << 20) // (VALUE_BYTES * BATCH_VALUES)
# The values repeat after 64 MiB, which is more than a file of the archive has.
POOL_VALUES = 16384
# The load waits for the archiver after this much, so that its pin on the log never yields.
BATCHES_PER_STEP = 512 * BATCHES_PER_MIB
POLL_INTERVAL_SECONDS = 0.02


@dataclass
class Restore:
    seconds: float
    peak_mib: float
    summary: str


def write_batches(cluster: Cluster, numbers: range, pool: list[bytes]) -> None:
    for number in numbers:
        first = number * BATCH_VALUES % POOL_VALUES
        # The hash tag keeps a batch in one slot.
        keys = [b"{%d}/%d" % (number, index) for index in range(BATCH_VALUES)]
        pairs = zip(keys, pool[first : first + BATCH_VALUES], strict=True)
        headers = {"authorization": f"Bearer {cluster.token}", "content-type": "application/x-ndjson"}
        if cluster.service == "broker":
            path = "/v1/topics/orders/messages"
            body = b"".join(b'{"data":"%b"}\n' % value for _, value in pairs)
        elif cluster.service == "replica":
            path = "/v1/batch"
            body = b"".join(b'{"op":"put","key":"%b","value":"%b"}\n' % pair for pair in pairs)
        else:
            path = "/v1/txn"
            body = b'{"then":[%b]}' % b",".join(b'{"put":{"key":"%b","value":"%b"}}' % pair for pair in pairs)
            headers["content-type"] = "application/json"
        servers.succeed(cluster.nodes[0].port(), "POST", path, body, headers)


def fill_and_archive(deployment: Deployment, batches: int) -> float:
    """Puts half of the data into the base and half into the changes. Returns the archiver's peak memory."""
    pool = [base64.b64encode(random.randbytes(VALUE_BYTES * 3 // 4)) for _ in range(POOL_VALUES)]
    write_batches(deployment.cluster, range(batches // 2), pool)
    deployment.start_archiving()
    for first in range(batches // 2, batches, BATCHES_PER_STEP):
        write_batches(deployment.cluster, range(first, min(first + BATCHES_PER_STEP, batches)), pool)
        deployment.archive.await_present()
    assert deployment.archive.archiver
    peak_mib = sum(peaks_mib(deployment.archive.archiver.pid).values())
    deployment.stop_archiving()
    return peak_mib


def peaks_mib(pid: int) -> dict[int, float]:
    """Returns the peak resident size of a process and of each descendant, as far as they still run."""
    peaks = {}
    with suppress(FileNotFoundError, ProcessLookupError):
        if peak := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text()):
            peaks[pid] = int(peak[1]) / 1024
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in children.read_text().split():
                peaks |= peaks_mib(int(child))
    return peaks


def time_copy(source: Path, copy: Path) -> float:
    """A restore is durable, so the copy is synced too."""
    os.sync()
    started = time.monotonic()
    subprocess.run(["cp", "--archive", "--reflink=never", source, copy], check=True)
    subprocess.run(["sync", "--file-system", copy], check=True)
    seconds = time.monotonic() - started
    shutil.rmtree(copy)
    return seconds


def run_restore(deployment: Deployment, data_dir: Path) -> Restore:
    """The peak memory is the sum of the peaks of `quartet-backup` and of the service's program."""
    command = ["quartet", "backup", "restore", "--from", deployment.archive.location, "--data-dir", str(data_dir)]
    peaks: dict[int, float] = {}
    os.sync()
    started = time.monotonic()
    with subprocess.Popen(command, env=deployment.archive.environment, stdout=subprocess.PIPE, text=True) as process:
        while process.poll() is None:
            peaks |= peaks_mib(process.pid)
            time.sleep(POLL_INTERVAL_SECONDS)
        summary, _ = process.communicate()
    if process.returncode != 0:
        raise RuntimeError(f"the restore exited with {process.returncode}")
    return Restore(time.monotonic() - started, sum(peaks.values()), summary)


def start_broker(directory: Path) -> tuple[float, int]:
    """Returns the seconds until the broker serves its topic, and the number of messages in that."""
    cluster = Cluster("broker", directory.with_name("started"), count=1)
    directory.rename(cluster.directory / "broker-1")
    started = time.monotonic()
    try:
        cluster.start()
        # A read of messages waits until the broker has applied the partition's log.
        cluster.insist("GET", "/v1/topics/orders/messages?limit=1")
        return time.monotonic() - started, cluster.insist("GET", "/v1/topics/orders").json()["messages"]
    finally:
        cluster.kill()


def measure(service: str, mib: int, groups: int) -> str:
    """Returns the cells of one row."""
    is_sharded = service == "replica" and groups > 1
    create = partial(ShardedCluster, service, group_count=groups) if is_sharded else partial(Cluster, service)
    batches = mib * BATCHES_PER_MIB
    with deploy(partial(create, count=1)) as deployment:
        cluster = deployment.cluster
        if isinstance(cluster, ShardedCluster):
            cluster.start_rebalance()
            cluster.await_balance()
        archiver_mib = fill_and_archive(deployment, batches)
        cluster.kill()
        copy_seconds = time_copy(cluster.directory, deployment.directory / "copy")
        shutil.rmtree(cluster.directory)
        restore = run_restore(deployment, deployment.directory / "restored")
        restore_time = f"{restore.seconds:.1f} s"
        if service == "broker":
            start_seconds, count = start_broker(deployment.directory / "restored")
            restore_time += f", and {start_seconds:.1f} s for the first start"
        else:
            count = sum(map(int, re.findall(r"restored (\d+) keys", restore.summary)))
    if count != batches * BATCH_VALUES:
        raise RuntimeError(f"the restored {service} has {count} of {batches * BATCH_VALUES} records")
    name = f"{service}, {groups} groups" if is_sharded else service
    memory = f"{archiver_mib:.0f} MiB | {restore.peak_mib:.0f} MiB"
    return f"{name} | {mib:,} MiB | {memory} | {restore_time} | {copy_seconds:.1f} s"


def print_sizes(services: Sequence[str], sizes_mib: Sequence[int], groups: int) -> None:
    print("\n| Service | Payload | Memory of the archiver | Memory of a restore | Restore | Copy of the files |")
    print("| --- | --- | --- | --- | --- | --- |")
    for service in services:
        for mib in sizes_mib:
            limited = min(mib, MAX_COORDINATOR_MIB) if service == "coordinator" else mib
            print(f"| {measure(service, limited, groups)} |", flush=True)
