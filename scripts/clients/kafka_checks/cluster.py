"""A cluster of brokers with Kafka listeners."""

import json
import os
import subprocess
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Any

from qa.launcher import Process
from qa.servers import Node, start, succeed, wait_until_ready

FIRST_PORT = 29100
KAFKA_PORT_OFFSET = 2
TOOLS = Path(os.environ.get("KAFKA_TOOLS", ""))
SOURCES = Path(__file__).parent
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{TOOLS}/java/*"]


class Cluster:
    """The first `listeners` brokers serve Kafka clients. `settings` are further lines of each configuration."""

    def __init__(self, size: int = 3, listeners: int = 3, settings: str = "", first_port: int = FIRST_PORT) -> None:
        self.temporary = tempfile.TemporaryDirectory()
        self.directory = Path(self.temporary.name)
        ports = {f"b{number}": first_port + 3 * number for number in range(size)}
        peers = ", ".join(f'{name} = "http://127.0.0.1:{port + 1}"' for name, port in ports.items())
        self.addresses = [f"127.0.0.1:{port + KAFKA_PORT_OFFSET}" for port in ports.values()][:listeners]
        self.bootstrap = ",".join(self.addresses)
        self.nodes = []
        for number, (name, port) in enumerate(ports.items()):
            listen = json.dumps(self.addresses[number : number + 1])
            lines = f"cluster.initial_peers = {{ {peers} }}\nkafka.listen = {listen}\n{settings}"
            self.nodes.append(Node("broker", name, port, lines))
        self.processes: dict[str, Process] = {}

    def start(self, *nodes: Node, ready_port: int | None = None) -> None:
        """Starts these nodes, or all. `ready_port` replaces the client port for the readiness probe."""
        for node in nodes or self.nodes:
            self.processes[node.name] = start(node, self.directory)
        for node in nodes or self.nodes:
            wait_until_ready(replace(node, port=ready_port or node.port), self.processes[node.name], self.directory)

    def kill(self, *nodes: Node) -> None:
        """Sends SIGKILL to these nodes, or to all."""
        for node in nodes or self.nodes:
            if process := self.processes.pop(node.name, None):
                process.kill()

    def close(self) -> None:
        self.kill()
        self.temporary.cleanup()

    def rest(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Any:
        """Sends a request that must succeed to the last broker, and returns the JSON of the response."""
        response = succeed(self.nodes[-1].port, method, f"/v1/{path}", body, headers)
        return response.json() if response.body else None

    def quartet(self, *arguments: str, stdin: str = "") -> str:
        """Runs the CLI against the last broker."""
        return self.run("quartet", "--endpoint", f"http://127.0.0.1:{self.nodes[-1].port}", *arguments, stdin=stdin)

    def run(self, *command: str | Path, stdin: str = "") -> str:
        """Runs a program that must succeed, and returns its output."""
        result = subprocess.run(
            command, cwd=self.directory, input=stdin, capture_output=True, text=True, timeout=240, check=False
        )
        if result.returncode != 0:
            raise RuntimeError(f"{command} exited with {result.returncode}:\n{result.stdout}\n{result.stderr[-4000:]}")
        return result.stdout
