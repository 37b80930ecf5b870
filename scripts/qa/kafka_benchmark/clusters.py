"""Starts the brokers of either system."""

import os
import re
import socket
import subprocess
from pathlib import Path

from qa.servers import Node, environment, start, wait_until

FIRST_PORTS = {"Quartet": 21600, "Kafka": 21700}
JAVA = ["java", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{os.environ.get('KAFKA_JARS')}/*"]
# The heap and collector settings of `kafka-server-start.sh`.
JVM_OPTIONS = ["-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]


class Cluster:
    """A node is known by the port of its Kafka listener. Both systems have their default settings."""

    def __init__(self, system: str, nodes: int, directory: Path) -> None:
        self.system, self.directory = system, directory
        self.ports = [FIRST_PORTS[system] + 10 * number for number in range(nodes)]
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, *ports: int) -> None:
        for port in ports:
            self.processes[port] = self.start_kafka(port) if self.system == "Kafka" else self.start_quartet(port)
        wait_until(f"{self.system} listens", lambda: all(self.listens(port) for port in ports), 180)

    def listens(self, port: int) -> bool:
        if self.processes[port].poll() is not None:
            raise RuntimeError(f"{self.system} exited:\n{(self.directory / f'n{port}.log').read_text()}")
        with socket.socket() as connection:
            return connection.connect_ex(("127.0.0.1", port)) == 0

    def start_quartet(self, port: int) -> subprocess.Popen[bytes]:
        peers = ", ".join(f'n{peer} = "http://127.0.0.1:{peer + 2}"' for peer in self.ports)
        settings = f'cluster.initial_peers = {{ {peers} }}\nkafka.listen = ["127.0.0.1:{port}"]\n'
        return start(Node("broker", f"n{port}", port + 1, settings), self.directory)

    def start_kafka(self, port: int) -> subprocess.Popen[bytes]:
        voters = ",".join(f"{peer}@127.0.0.1:{peer + 1}" for peer in self.ports)
        file = self.directory / f"n{port}.properties"
        file.write_text(
            f"process.roles=broker,controller\nnode.id={port}\ncontroller.quorum.voters={voters}\n"
            f"listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{port + 1}\n"
            f"controller.listener.names=CONTROLLER\nlog.dirs={self.directory / f'n{port}'}\n"
        )
        with (self.directory / f"n{port}.log").open("ab") as log:
            tool = ["-XX:TieredStopAtLevel=1", "kafka.tools.StorageTool", "format", "--ignore-formatted"]
            subprocess.run([*JAVA, *tool, "-t", "cXVhcnRldC1iZW5jaC0wMQ", "-c", file], stdout=log, check=True)
            command = [*JAVA, *JVM_OPTIONS, "kafka.Kafka", str(file)]
            return subprocess.Popen(command, env=environment(), stdout=log, stderr=log)

    def peak_resident_mib(self) -> float:
        """Returns the highest resident memory that any node has had."""
        statuses = [Path(f"/proc/{process.pid}/status").read_text() for process in self.processes.values()]
        return max(int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) for status in statuses) / 1024

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()
