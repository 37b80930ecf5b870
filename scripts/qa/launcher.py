"""Starts Quartet's servers through `quartet up`. docs/reference/test-clusters.md describes its input and output."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Self

# scripts/lib.sh sets the variable, because the `quartet` on PATH may belong to an earlier release.
LAUNCHER = os.environ.get("TEST_LAUNCHER") or shutil.which("quartet") or "quartet"
EXIT_TIMEOUT_SECONDS = 120
POLL_INTERVAL_SECONDS = 0.005


class Process:
    """One run of a node. Its methods are those of `subprocess.Popen`, so that a check can treat all servers alike."""

    def __init__(self, description: dict[str, Any]) -> None:
        self.name: str = description["name"]
        self.pid: int = description["pid"]
        self.addresses: dict[str, str] = description["addresses"]
        self.log = Path(description["log"])
        self.exit_file = Path(description["exit_file"])
        self.returncode: int | None = None
        """The exit code, or 128 plus the signal."""

    def host(self, listener: str = "listen") -> str:
        return self.addresses[listener].rpartition(":")[0]

    def port(self, listener: str = "listen") -> int:
        return int(self.addresses[listener].rpartition(":")[2])

    def poll(self) -> int | None:
        if self.returncode is None and self.exit_file.exists():
            self.returncode = int(self.exit_file.read_text())
        return self.returncode

    def wait(self, timeout: float = EXIT_TIMEOUT_SECONDS) -> int:
        deadline = time.monotonic() + timeout
        while (status := self.poll()) is None:
            if time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(self.name, timeout)
            time.sleep(POLL_INTERVAL_SECONDS)
        return status

    def send_signal(self, number: int) -> None:
        # The ID of a process that has exited may belong to another process.
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """Also waits for the exit, so that the node's directory can be deleted."""
        self.send_signal(signal.SIGKILL)
        self.wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.kill()


AnyProcess = Process | subprocess.Popen[bytes]
"""A node, or a server of another system."""


def up(nodes: list[dict[str, Any]], directory: Path, *, wait: bool = True) -> list[Process]:
    """Starts the `nodes` of a cluster description. They are killed when this process exits, however it exits.

    The programs are those on PATH. Relative paths in the settings are relative to `directory`.
    """
    located = [node if "program" in node else node | {"program": find_program(node["service"])} for node in nodes]
    arguments = ["up", "--file=-", "--detach", f"--owner={os.getpid()}", *([] if wait else ["--no-wait"])]
    started = run_launcher(arguments, directory, json.dumps({"nodes": located}))
    return [Process(process) for process in started["processes"]]


def restart(process: Process, directory: Path) -> Process:
    """Starts a node again with the same data and addresses, and waits until it is ready."""
    return Process(run_launcher(["node", "restart", process.name], directory))


@contextmanager
def cluster(nodes: list[dict[str, Any]], directory: Path) -> Iterator[list[Process]]:
    """Starts the nodes, waits until all are ready, and kills them at the end."""
    processes = up(nodes, directory)
    try:
        yield processes
    finally:
        for process in processes:
            process.kill()


def find_program(service: str) -> str:
    program = shutil.which(f"quartet-{service}")
    if program is None:
        raise FileNotFoundError(f"quartet-{service} is not on PATH")
    return os.path.abspath(program)


def run_launcher(arguments: list[str], directory: Path, stdin: str = "") -> Any:
    command = [LAUNCHER, *arguments, "--data=.", "--output=json"]
    # The nodes must not see the caller's settings. Their start scripts need the system's programs.
    environment = {"PATH": f"{os.environ['PATH']}:{os.defpath}"}
    result = subprocess.run(command, cwd=directory, env=environment, input=stdin, capture_output=True, text=True)
    if result.returncode != 0:
        raise RuntimeError(f"{' '.join(command)} exited with {result.returncode}:\n{result.stderr}")
    return json.loads(result.stdout)
