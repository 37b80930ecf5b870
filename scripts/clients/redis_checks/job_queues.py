"""Passes jobs through Sidekiq or BullMQ on three nodes with tokens, and kills the primary after half of them.

A library's programs find the nodes through the variables `PORTS` and `TOKEN`. The producer adds `JOBS` numbered jobs,
`BULK` at a time, while fewer than `BACKLOG` are waiting. It retries until all are acknowledged. The worker prints the
arguments of `JobHistory.record` for each run.
"""

import os
import subprocess
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import BinaryIO

from qa.servers import check_running, open_log, wait_until_ready

from .cluster import SOURCES, TOOLS, Cluster, accepts_writes
from .job_history import JobHistory

MIN_JOBS = 2000
MAX_BULK = 1000
BULKS_IN_BACKLOG = 10
POLL_SECONDS = 0.2
STALL_SECONDS = 120


@dataclass(frozen=True)
class Library:
    name: str
    producer: list[str | Path]
    worker: list[str | Path]
    queue_keys: list[str]
    """The keys that exist while jobs are unfinished."""


SIDEKIQ = Library(
    "Sidekiq",
    producer=["ruby", SOURCES / "sidekiq_jobs.rb"],
    worker=["sidekiq", "--environment=production", "--concurrency=50", "--require", SOURCES / "sidekiq_jobs.rb"],
    queue_keys=["queue:default", "retry"],
)
BULLMQ = Library(
    "BullMQ",
    producer=["node", SOURCES / "bullmq_jobs.cjs", "produce"],
    worker=["node", SOURCES / "bullmq_jobs.cjs", "work"],
    queue_keys=["bull:jobs:wait", "bull:jobs:active"],
)


def disk_mib(directory: Path) -> float:
    blocks = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                blocks += Path(parent, name).stat().st_blocks
    return blocks * 512 / 2**20


def longest_gap(times: list[int]) -> int:
    return max((later - earlier for earlier, later in pairwise(times)), default=0)


class JobRun:
    def __init__(self, cluster: Cluster, library: Library, jobs: int, events: BinaryIO) -> None:
        self.cluster = cluster
        self.library = library
        self.jobs = jobs
        self.events = events
        self.partial_line = b""
        self.history = JobHistory(jobs)
        self.peak_memory_mib = 0.0
        self.peak_disk_mib = 0.0

    def start_clients(self) -> None:
        bulk = min(MAX_BULK, self.jobs // 100)
        environment = os.environ | {
            "PORTS": " ".join(str(port) for _, port in self.cluster.addresses),
            "TOKEN": str(self.cluster.token),
            "JOBS": str(self.jobs),
            "BULK": str(bulk),
            "BACKLOG": str(BULKS_IN_BACKLOG * bulk),
            "NODE_PATH": f"{TOOLS}/bullmq/node_modules",
        }
        for name, command in [("worker", self.library.worker), ("producer", self.library.producer)]:
            with open_log(name, self.cluster.directory) as log, Path(self.events.name).open("ab") as output:
                self.cluster.processes[name] = subprocess.Popen(command, env=environment, stdout=output, stderr=log)

    def read_events(self) -> int:
        *lines, self.partial_line = (self.partial_line + self.events.read()).split(b"\n")
        for line in lines:
            self.history.record(*map(int, line.split()))
        return len(lines)

    def sample_processes(self) -> None:
        for name, process in self.cluster.processes.items():
            if name != "producer" or process.poll():
                check_running(name, process, self.cluster.directory)
        for node in self.cluster.nodes:
            if node.name in self.cluster.processes:
                self.peak_memory_mib = max(self.peak_memory_mib, self.cluster.memory_mib(node.name, "VmHWM"))
                self.peak_disk_mib = max(self.peak_disk_mib, disk_mib(self.cluster.directory / node.name))

    def follow_until(self, condition: Callable[[], bool]) -> None:
        advanced = time.monotonic()
        while not condition():
            time.sleep(POLL_SECONDS)
            self.sample_processes()
            if self.read_events():
                advanced = time.monotonic()
            elif time.monotonic() > advanced + STALL_SECONDS:
                logs = self.cluster.run("tail", *self.cluster.directory.glob("log/*.log"))
                raise TimeoutError(f"{self.library.name} stalled after {len(self.history.first_run_ms)} jobs:\n{logs}")

    def run(self) -> None:
        client = self.cluster.client()
        self.start_clients()
        self.follow_until(lambda: len(self.history.first_run_ms) >= self.jobs // 2)
        primary = self.cluster.primary()
        self.cluster.kill(primary.name)
        self.follow_until(lambda: accepts_writes(client))
        self.cluster.start(primary)
        self.follow_until(lambda: self.cluster.processes["producer"].poll() == 0)
        self.follow_until(lambda: not client.exists(*self.library.queue_keys))
        self.cluster.processes["worker"].terminate()
        self.cluster.processes["worker"].wait(STALL_SECONDS)
        self.read_events()
        wait_until_ready(primary, self.cluster.processes[primary.name], self.cluster.directory)

    def print_figures(self) -> None:
        history = self.history
        times = sorted(history.first_run_ms)
        bounds = [tenth * (len(times) - 1) // 10 for tenth in range(11)]
        tenths = [times[first : last + 1] for first, last in pairwise(bounds)]
        rates = [1000 * (len(tenth) - 1) / max(1, tenth[-1] - tenth[0]) for tenth in tenths]
        print(f"{self.library.name}: {self.jobs:,} jobs in {(times[-1] - times[0]) / 1000:.1f} s\n")
        print("| Tenth of the jobs | Jobs per second | Longest pause |\n| --- | --- | --- |")
        for number, (tenth, rate) in enumerate(zip(tenths, rates, strict=True), start=1):
            print(f"| {number} | {rate:,.0f} | {longest_gap(tenth):,} ms |")
        print(f"\nNever ran: {len(history.missing()):,}. `BRPOP`s without a reply: {len(history.unanswered):,}.")
        print(f"Ran again: {history.repeated_runs:,}.")
        print(
            f"Peak of a node: {self.peak_memory_mib:.0f} MiB resident, {self.peak_disk_mib:.0f} MiB on disk", flush=True
        )


def report(library: Library, jobs: int) -> None:
    """Prints the figures of one run. Fails if a job is lost, or if the nodes differ afterwards."""
    with closing(Cluster()) as cluster, (cluster.directory / "events").open("w+b") as events:
        cluster.require_token()
        cluster.start()
        for node in cluster.nodes:
            wait_until_ready(node, cluster.processes[node.name], cluster.directory)
        run = JobRun(cluster, library, jobs, events)
        run.run()
        run.print_figures()
        run.history.check()
        cluster.verify()
