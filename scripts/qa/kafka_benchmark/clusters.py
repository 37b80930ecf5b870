"""Starts the brokers of either system."""

import os
import re
import socket
import subprocess
from pathlib import Path

from qa import launcher
from qa.servers import check_running, environment, open_log, wait_until

SYSTEMS = ["Quartet", "Kafka"]
FIRST_KAFKA_PORT = 21700
JAVA = ["java", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{os.environ.get('KAFKA_JARS')}/*"]
# The heap and collector settings of `kafka-server-start.sh`.
JVM_OPTIONS = ["-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]


class Cluster:
    """A node is known by the port of its Kafka listener. Both systems have their default settings."""

    def __init__(self, system: str, nodes: int, directory: Path) -> None:
        """Starts the brokers."""
        self.system = system
        self.directory = directory
        self.processes: dict[int, launcher.AnyProcess] = {}
        if system == "Kafka":
            self.ports = [FIRST_KAFKA_PORT + 10 * number for number in range(nodes)]
            self.start_kafkas(self.ports)
        else:
            brokers = {"service": "broker", "count": nodes, "listeners": ["kafka.listen"]}
            self.processes |= {node.port("kafka.listen"): node for node in launcher.up([brokers], directory)}
            self.ports = list(self.processes)
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in self.ports)

    def restart(self, port: int) -> None:
        process = self.processes[port]
        if isinstance(process, launcher.Process):
            self.processes[port] = launcher.restart(process, self.directory)
        else:
            self.start_kafkas([port])

    def start_kafkas(self, ports: list[int]) -> None:
        try:
            for port in ports:
                self.processes[port] = self.start_kafka(port)
            wait_until("Kafka listens", lambda: all(self.listens(port) for port in ports), 180)
        except BaseException:
            self.close()
            raise

    def listens(self, port: int) -> bool:
        check_running(f"n{port}", self.processes[port], self.directory)
        with socket.socket() as connection:
            return connection.connect_ex(("127.0.0.1", port)) == 0

    def start_kafka(self, port: int) -> subprocess.Popen[bytes]:
        voters = ",".join(f"{peer}@127.0.0.1:{peer + 1}" for peer in self.ports)
        file = self.directory / f"n{port}.properties"
        file.write_text(
            f"process.roles=broker,controller\nnode.id={port}\ncontroller.quorum.voters={voters}\n"
            f"listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{port + 1}\n"
            f"controller.listener.names=CONTROLLER\nlog.dirs={self.directory / f'n{port}'}\n"
        )
        with open_log(f"n{port}", self.directory) as log:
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
