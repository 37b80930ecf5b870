"""Runs a cluster of Apache Kafka, in which each node is a broker and a controller."""

import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

from qa.servers import check_running, environment, open_log, wait_until

CLUSTER_ID = "cXVhcnRldC1iZW5jaC0wMQ"
START_TIMEOUT_SECONDS = 300


class KafkaCluster:
    """A node is known by the port of its listener. Its controller listens on the next port.

    `java` is the command that starts a JVM with Kafka's jars, and `settings` are further lines of each configuration.
    """

    def __init__(self, ports: Sequence[int], directory: Path, java: Sequence[str], settings: str = "") -> None:
        self.ports = ports
        self.directory = directory
        self.java = java
        self.settings = settings
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, *ports: int) -> None:
        """Starts these nodes, or all, and waits until they listen."""
        started = ports or self.ports
        try:
            for port in started:
                self.processes[port] = self.start_node(port)
            wait_until("Kafka listens", lambda: all(map(self.listens, started)), START_TIMEOUT_SECONDS)
        except BaseException:
            self.close()
            raise

    def data_directory(self, port: int) -> Path:
        return self.directory / f"n{port}"

    def configuration(self, port: int) -> str:
        voters = ",".join(f"{peer}@127.0.0.1:{peer + 1}" for peer in self.ports)
        replicas = min(len(self.ports), 3)
        lines = [
            "process.roles=broker,controller",
            f"node.id={port}",
            f"controller.quorum.voters={voters}",
            f"listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{port + 1}",
            "controller.listener.names=CONTROLLER",
            f"log.dirs={self.data_directory(port)}",
            f"offsets.topic.replication.factor={replicas}",
            f"transaction.state.log.replication.factor={replicas}",
            f"transaction.state.log.min.isr={replicas // 2 + 1}",
            self.settings,
        ]
        return "\n".join(lines)

    def start_node(self, port: int) -> subprocess.Popen[bytes]:
        file = self.directory / f"n{port}.properties"
        file.write_text(self.configuration(port))
        with open_log(f"n{port}", self.directory) as log:
            tool = ["-XX:TieredStopAtLevel=1", "kafka.tools.StorageTool", "format", "--ignore-formatted"]
            subprocess.run([*self.java, *tool, "-t", CLUSTER_ID, "-c", file], stdout=log, check=True)
            return subprocess.Popen([*self.java, "kafka.Kafka", file], env=environment(), stdout=log, stderr=log)

    def listens(self, port: int) -> bool:
        check_running(f"n{port}", self.processes[port], self.directory)
        with socket.socket() as connection:
            return connection.connect_ex(("127.0.0.1", port)) == 0

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()
