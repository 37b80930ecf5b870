"""Measures the time and the extra memory of a broker backup and restore."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from qa.servers import Node, environment, running, start, succeed, wait_until_ready

MIB = 1 << 20
LIMIT_MIB = 128
# A restore loads the index of each queue, to name its expired messages.
INDEX_BYTES_PER_MESSAGE = 64
FIRST_PORT = 21100


@dataclass
class Workload:
    name: str
    kind: str
    """`topics` or `queues`."""
    message_bytes: int
    brokers: int = 1
    """With several brokers, the backup is requested from one that has no replica of the data."""


WORKLOADS = [
    Workload("topic-large", "topics", 1_000_000),
    Workload("topic-small", "topics", 100),
    Workload("queue-large", "queues", 1_000_000),
    Workload("queue-small", "queues", 256),
    Workload("queue-remote", "queues", 1024, brokers=3),
]


def cluster(brokers: int) -> list[Node]:
    ports = {f"b{number}": FIRST_PORT + 10 * number for number in range(brokers)}
    peers = ", ".join(f'{name} = "http://127.0.0.1:{port + 1}"' for name, port in ports.items())
    return [Node("broker", name, port, f"cluster.initial_peers = {{ {peers} }}\n") for name, port in ports.items()]


def fill(port: int, workload: Workload, total_bytes: int) -> int:
    """Stores at least `total_bytes` of payload, and returns the number of messages."""
    path = f"/v1/{workload.kind}/data"
    settings: dict[str, object] = {"replicas": 1}
    if workload.kind == "queues":
        settings["capacity"] = {"messages": 10_000_000, "bytes": 2 * total_bytes + 8 * MIB}
    succeed(port, "PUT", path, settings)
    per_batch = max(1, 250_000 // workload.message_bytes)
    batch = (json.dumps({"data": "x" * workload.message_bytes}) + "\n").encode() * per_batch
    batches = -(-total_bytes // (per_batch * workload.message_bytes))
    for _ in range(batches):
        succeed(port, "POST", f"{path}/messages", batch, {"content-type": "application/x-ndjson"})
    return batches * per_batch


def stored_messages(port: int, workload: Workload) -> int:
    view = succeed(port, "GET", f"/v1/{workload.kind}/data").json()
    return int(view["stats"]["messages"] if workload.kind == "queues" else view["messages"])


def memory_mib(pid: int, field: str) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024


def reset_peak(pid: int) -> float:
    """Resets the peak resident size of a process to the current one, and returns it."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    return memory_mib(pid, "VmRSS")


def run(command: list[str], directory: Path) -> tuple[float, float]:
    """Runs a command, and returns its duration in seconds and its peak resident size in MiB."""
    started = time.monotonic()
    with (directory / "command.log").open("wb") as log:
        process = subprocess.Popen(command, cwd=directory, env=environment(), stdout=log, stderr=log)
    _, status, usage = os.wait4(process.pid, 0)
    if status != 0:
        raise RuntimeError(f"{' '.join(command)} failed: {(directory / 'command.log').read_text()}")
    return time.monotonic() - started, usage.ru_maxrss / 1024


def back_up(workload: Workload, total_bytes: int, directory: Path) -> tuple[int, float, float]:
    """Returns the number of messages, the seconds, and the largest memory growth of a broker in MiB."""
    nodes = cluster(workload.brokers)
    with ExitStack() as stack:
        processes = [stack.enter_context(start(node, directory)) for node in nodes]
        for node, process in zip(nodes, processes, strict=True):
            wait_until_ready(node, process, directory)
        port = nodes[0].port
        messages = fill(port, workload, total_bytes)
        hosts = succeed(port, "GET", "/v1/cluster/groups").json()["groups"][0]["replicas"]
        port = next((node.port for node in nodes if node.name not in hosts), port)
        # Lets the snapshots of the last writes finish and the allocator return their memory.
        time.sleep(3)
        before = {process.pid: reset_peak(process.pid) for process in processes}
        command = ["quartet", "--endpoint", f"http://127.0.0.1:{port}", "broker", "snapshot", "backup"]
        seconds, _ = run(command, directory)
        return messages, seconds, max(memory_mib(pid, "VmHWM") - rss for pid, rss in before.items())


def measure(workload: Workload, total_bytes: int, directory: Path) -> bool:
    """Prints one row, and returns whether the workload stayed below the limit."""
    messages, backup_seconds, backup_mib = back_up(workload, total_bytes, directory)
    restore = ["quartet-broker", "restore", "--from", "backup", "--data-dir", "new"]
    restore_seconds, restore_mib = run(restore, directory)
    with running([Node("broker", "new", FIRST_PORT)], directory):
        if (restored := stored_messages(FIRST_PORT, workload)) != messages:
            raise RuntimeError(f"{workload.name}: restored {restored} of {messages} messages")
    file_mib = (directory / "backup").stat().st_size / MIB
    print(
        f"| {workload.name} | {messages:,} x {workload.message_bytes:,} B | {file_mib:,.0f} MiB "
        f"| {backup_seconds:.1f} s | {backup_mib:.0f} MiB | {restore_seconds:.1f} s | {restore_mib:.0f} MiB |",
        flush=True,
    )
    index_mib = messages * INDEX_BYTES_PER_MESSAGE / MIB if workload.kind == "queues" else 0
    return max(backup_mib, restore_mib - index_mib) < LIMIT_MIB


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench-backup", description=__doc__)
    parser.add_argument("--mib", type=int, default=1024, help="payload size; needs 6 times as much space in TMPDIR")
    parser.add_argument("--only", choices=[workload.name for workload in WORKLOADS], help="run one workload")
    arguments = parser.parse_args()
    print("| Workload | Messages | File | Backup | Extra memory | Restore | Peak memory |")
    print("| --- | --- | --- | --- | --- | --- | --- |")
    passed = True
    for workload in WORKLOADS:
        if arguments.only in (None, workload.name):
            with tempfile.TemporaryDirectory() as directory:
                passed &= measure(workload, arguments.mib * MIB, Path(directory))
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
