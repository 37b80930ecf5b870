"""The base of test classes that share a cluster, and the client programs that those tests run."""

import os
import signal
import subprocess
import tempfile
import unittest
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self

from qa.clusters import Servers
from qa.servers import environment, wait_until

WAIT_SECONDS = 240
THREAD_DUMP_SECONDS = 30


class SharedClusterTest(unittest.TestCase):
    """Tests that share the cluster of `new_servers`. A test that fails prints the servers' logs."""

    servers: Servers

    @classmethod
    def new_servers(cls) -> Servers:
        raise NotImplementedError

    @classmethod
    def setUpClass(cls) -> None:
        cls.servers = cls.enterClassContext(cls.new_servers())

    def run(self, result: unittest.TestResult | None = None) -> unittest.TestResult:
        result = result or self.defaultTestResult()
        before = len(result.errors) + len(result.failures)
        super().run(result)
        if len(result.errors) + len(result.failures) > before:
            print(self.servers.logs(), flush=True)
        return result


class Program:
    """A client program in a process group of its own, which also contains its workers."""

    def __init__(self, command: Sequence[str | Path], servers: Servers) -> None:
        self.is_jvm = command[0] == "java"
        self.output = Path(tempfile.mkdtemp(dir=servers.directory))
        variables = environment() | {"PYTHONDONTWRITEBYTECODE": "1"}
        if servers.secure:
            variables |= dict.fromkeys(("SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"), str(servers.ca_file))
        with (self.output / "stdout").open("wb") as stdout, (self.output / "stderr").open("wb") as stderr:
            self.process = subprocess.Popen(
                command, cwd=self.output, env=variables, stdout=stdout, stderr=stderr, start_new_session=True
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object, *_details: object) -> None:
        if error_type and self.is_jvm:
            # The threads show which call does not return.
            with suppress(OSError, subprocess.TimeoutExpired):
                subprocess.run(["jstack", str(self.process.pid)], check=False, timeout=THREAD_DUMP_SECONDS)
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        if error_type:
            for stream in ("stdout", "stderr"):
                print((self.output / stream).read_text(errors="replace")[-6000:], flush=True)

    def count(self, line: str) -> int:
        return (self.output / "stdout").read_text().splitlines().count(line)

    def await_lines(self, line: str, more: int = 1) -> None:
        """Waits until the program has printed a line `more` further times."""
        wanted = self.count(line) + more

        def has_printed() -> bool:
            status = self.process.poll()
            if self.count(line) >= wanted:
                return True
            if status is not None:
                raise AssertionError(f"the client exited with status {status}")
            return False

        wait_until(f"the client prints {line!r}", has_printed, WAIT_SECONDS)

    def await_whole_round(self) -> None:
        """The first round that ends may have started before the call."""
        self.await_lines("round", 2)

    def await_success(self) -> None:
        """Waits until the program has printed `done` and exited with status 0."""
        status = self.process.wait(WAIT_SECONDS)
        if status != 0 or self.count("done") != 1:
            raise AssertionError(f"the client did not finish its checks, and exited with status {status}")
