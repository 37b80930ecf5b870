"""Runs `quartet-backup` on an archive in the directory of a run."""

import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from qa import servers
from qa.growth.run import Fault, Run
from qa.growth.server import Server

ARCHIVE = "archive"
TIMEOUT_SECONDS = 300


class BackupCommand:
    """A running command. `name` is that of its log."""

    def __init__(self, run: Run, name: str, arguments: Sequence[str]) -> None:
        self.name = name
        self.log = run.directory / "log" / f"{name}.log"
        self.temporary = run.directory / "tmp" / name
        self.temporary.mkdir(parents=True)
        variables = servers.environment() | {"QUARTET_TOKEN": run.token, "TMPDIR": str(self.temporary)}
        with servers.open_log(name, run.directory) as log:
            command = ["quartet-backup", *arguments]
            self.process = subprocess.Popen(command, cwd=run.directory, env=variables, stdout=log, stderr=log)
        run.cleanup.enter_context(self.process)
        run.cleanup.callback(self.process.kill)

    def has_succeeded(self) -> bool:
        """Returns false while the command runs, and raises a fault if it has failed."""
        if status := self.process.poll():
            raise Fault(f"{self.name} exited with {status}: {self.log.read_text()[-1000:]}")
        return status == 0

    def wait(self) -> None:
        servers.wait_until(f"{self.name} has exited", self.has_succeeded, TIMEOUT_SECONDS)


def endpoints(nodes: Sequence[Server]) -> str:
    return ",".join(f"127.0.0.1:{server.node.port}" for server in nodes)


@contextmanager
def archiving(run: Run, nodes: Sequence[Server]) -> Iterator[None]:
    """Archives the earlier writes as a base, and those of the `with` block as changes."""
    archiver = BackupCommand(run, "archiver", ["run", "--endpoint", endpoints(nodes), "--to", ARCHIVE])

    def newest_point_ms() -> int:
        if archiver.has_succeeded():
            raise Fault("the archiver has exited")
        return max(node.client.call("GET", "/v1/archive/status").json()["newest_point_ms"] or 0 for node in nodes)

    def await_present() -> None:
        now_ms = time.time() * 1000
        servers.wait_until("the archive has every write", lambda: newest_point_ms() > now_ms, TIMEOUT_SECONDS)

    try:
        await_present()
        yield
        await_present()
    finally:
        archiver.process.terminate()
    archiver.wait()
