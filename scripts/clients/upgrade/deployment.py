"""A cluster with tokens in which each node runs either the old or the new release."""

import json
import os
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from functools import cache
from pathlib import Path
from typing import Any

from qa import launcher, servers

NEW_LISTENERS = ("amqp.listen", "nats.listen")
"""The listeners whose settings release 0.2.0 rejects."""
WAIT_SECONDS = 180
RETRY_SECONDS = 2
LOG_TAIL_CHARACTERS = 1500


class CommandError(Exception):
    """A command has exited with a status other than 0."""


def retry(step: Callable[..., object], *arguments: Any) -> None:
    """Repeats an operator's step that an election may interrupt, and prints each failure."""

    def succeeds() -> bool:
        try:
            step(*arguments)
        except CommandError as error:
            print(f"retrying: {error}", flush=True)
            time.sleep(RETRY_SECONDS)
            return False
        return True

    servers.wait_until("the command succeeds", succeeds, WAIT_SECONDS)


class Release(Enum):
    OLD = auto()
    NEW = auto()

    def program(self, service: str) -> str:
        if self is Release.NEW:
            return launcher.find_program(service)
        return f"{os.environ['OTHER_VERSION_BIN']}/quartet-{service}"


@cache
def old_release_has_every_protocol() -> bool:
    version = subprocess.check_output([Release.OLD.program("broker"), "--version"], text=True).split()[1]
    return not version.startswith("0.2.")


@dataclass
class Node:
    name: str
    service: str
    group: int
    """The index of the node's entry in the cluster description. The nodes of one entry replicate the same data."""
    entry: dict[str, Any]
    release: Release = Release.OLD

    def describe(self) -> dict[str, Any]:
        listeners = self.entry.get("listeners", [])
        if self.release is Release.OLD and not old_release_has_every_protocol():
            listeners = [listener for listener in listeners if listener not in NEW_LISTENERS]
        program = self.release.program(self.service)
        return self.entry | {"name": self.name, "count": 1, "program": program, "listeners": listeners}


class Deployment:
    """`entries` are the `nodes` of a cluster description. Every node starts with the old release."""

    def __init__(self, entries: Sequence[dict[str, Any]], directory: Path) -> None:
        self.directory = directory
        self.nodes: list[Node] = []
        self.processes: dict[str, launcher.Process] = {}
        self.token = ""
        counts: Counter[str] = Counter()
        for group, entry in enumerate(entries):
            service = entry["service"]
            for _ in range(entry.get("count", 1)):
                counts[service] += 1
                self.nodes.append(Node(f"{service}-{counts[service]}", service, group, entry))

    def start(self) -> None:
        """Starts the nodes that are not running, and waits until `/readyz` of each node returns 200."""
        description = {"nodes": [node.describe() for node in self.nodes], "tokens": {"admin": {"roles": ["admin"]}}}
        arguments = ["up", "--file=-", "--detach", f"--owner={os.getpid()}"]
        started = launcher.run_launcher(arguments, self.directory, json.dumps(description))
        self.token = started["tokens"]["admin"]
        self.processes = {process["name"]: launcher.Process(process) for process in started["processes"]}

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()

    def nodes_of(self, service: str) -> list[Node]:
        return [node for node in self.nodes if node.service == service]

    def address(self, node: Node, listener: str = "listen") -> str:
        return self.processes[node.name].addresses[listener]

    def addresses(self, service: str, listener: str = "listen") -> list[str]:
        """Returns the `host:port` of each node that has the listener."""
        nodes = [node for node in self.nodes_of(service) if listener in self.processes[node.name].addresses]
        return [self.address(node, listener) for node in nodes]

    def call(self, node: Node, method: str, path: str, body: Any = None) -> Any:
        """Sends a request that must succeed, and returns the JSON of the response."""
        port = self.processes[node.name].port()
        return servers.succeed(port, method, path, body, {"authorization": f"Bearer {self.token}"}).json()

    def run(self, *command: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        variables = servers.environment()
        result = subprocess.run(command, cwd=self.directory, env=variables, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            output = result.stdout + result.stderr
            raise CommandError(f"`{' '.join(command)}` exited with status {result.returncode}:\n{output}")
        return result.stdout

    def run_cli(self, node: Node, *arguments: str) -> str:
        return self.run("quartet", *arguments, f"--endpoint={self.address(node)}", f"--token={self.token}")

    def take_backups(self) -> None:
        for service in sorted({node.service for node in self.nodes} - {"gateway"}):
            retry(self.run_cli, self.nodes_of(service)[0], service, "snapshot", f"{service}.backup")

    @contextmanager
    def replacing(self, node: Node, release: Release) -> Iterator[None]:
        """Takes the steps of a rolling upgrade for one node. The node is down inside the `with` block."""
        if release is Release.NEW:
            self.run(release.program(node.service), "check-config", f"--config=config/{node.name}.toml")
        if node.service != "gateway":
            retry(self.transfer_leadership, node)
            self.run_cli(node, "safe-to-stop", f"--wait={WAIT_SECONDS}")
        process = self.processes[node.name]
        process.terminate()
        if process.wait() != 0:
            raise AssertionError(f"{node.name} exited with status {process.returncode} after SIGTERM")
        yield
        self.check_others_are_running(node)
        node.release = release
        self.start()

    def check_others_are_running(self, stopped: Node) -> None:
        """`start` would restart a node that has crashed, and hide the crash."""
        for name, process in self.processes.items():
            if name != stopped.name:
                servers.check_running(name, process, self.directory)

    def transfer_leadership(self, node: Node) -> None:
        """The previous node of the group takes over, so that each release leads while the other one follows."""
        group = [peer for peer in self.nodes if peer.group == node.group]
        successor = group[group.index(node) - 1]
        if node.service == "coordinator":
            self.run_cli(node, "coordinator", "transfer", successor.name)
        elif node.service == "broker":
            flags = [f"--from={node.name}", f"--to={successor.name}", "--allow-incomplete"]
            self.run_cli(node, "broker", "transfer", *flags)
        elif self.call(successor, "GET", "/v1/replication")["role"] != "primary":
            self.run_cli(node, "replica", "demote", f"--to={successor.name}")

    def logs(self) -> str:
        """Returns the end of each node's log."""
        tails = {name: process.log.read_text()[-LOG_TAIL_CHARACTERS:] for name, process in self.processes.items()}
        return "\n".join(f"{name}:\n{tail}" for name, tail in tails.items())
