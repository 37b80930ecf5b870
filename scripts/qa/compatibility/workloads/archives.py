"""The archives of continuous backups."""

import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.workloads.common import Archived
from qa.servers import Node, check_running, environment, open_log, succeed, wait_until

ARCHIVE = "archive"
RESTORE = ["quartet-backup", "restore", "--from", ARCHIVE]


@contextmanager
def archiver(nodes: list[Node], directory: Path, *flags: str) -> Iterator[Callable[[], None]]:
    """Runs an archiver, and yields a function that waits until the archive has every earlier write."""
    endpoints = ",".join(f"127.0.0.1:{node.port}" for node in nodes)
    command = ["quartet-backup", "run", "--endpoint", endpoints, "--to", ARCHIVE, *flags]
    with open_log("archiver", directory) as log:
        process = subprocess.Popen(command, cwd=directory, env=environment(), stdout=log, stderr=log)

    def newest_point_ms() -> int:
        check_running("archiver", process, directory)
        return max(succeed(node.port, "GET", "/v1/archive/status").json()["newest_point_ms"] or 0 for node in nodes)

    def await_present() -> None:
        now_ms = time.time() * 1000
        wait_until("the archive has every write", lambda: newest_point_ms() > now_ms)

    try:
        yield await_present
    finally:
        process.terminate()
        process.wait()


@contextmanager
def archiving(nodes: list[Node], directory: Path, *flags: str) -> Iterator[Callable[[], None]]:
    """Archives the earlier writes as a base, and those of the `with` block as changes."""
    with archiver(nodes, directory, *flags) as await_present:
        await_present()
        yield await_present
        await_present()


def archive(cluster: Fixture, settings: str = "") -> Archived:
    """Returns the fixture of the archive, with the requests of its cluster."""
    node = replace(cluster.nodes[0], name="restored", settings=settings)
    return replace(cluster, nodes=[node], restore=[*RESTORE, "--data-dir", node.name]), [ARCHIVE]
