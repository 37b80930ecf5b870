"""Runs the soak run's clients of one protocol, which use features that the old release lacks."""

import subprocess
import sys
from collections.abc import Sequence


class SoakClients:
    """A process of `clients/PROTOCOL_checks/soak.py`. Each of its waits has a timeout, after which it exits."""

    def __init__(self, protocol: str, addresses: Sequence[str], token: str) -> None:
        self.protocol = protocol
        command = [sys.executable, "-m", f"clients.{protocol}_checks.soak", ",".join(addresses), token]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.read_line()

    def read_line(self) -> str:
        assert self.process.stdout is not None
        line: str = self.process.stdout.readline()
        if not line:
            raise AssertionError(f"the {self.protocol} clients have exited with status {self.process.wait()}")
        return line.strip()

    def finish(self) -> str:
        """Checks the clients' history, stops them, and returns their summary."""
        print("check", file=self.process.stdin, flush=True)
        summary = self.read_line()
        self.close()
        return summary

    def close(self) -> None:
        with self.process:
            self.process.kill()
