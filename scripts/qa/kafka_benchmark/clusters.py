"""Starts the brokers of either system, and reads their use of resources."""

import os
import re
from collections.abc import Mapping
from pathlib import Path

from qa import launcher
from qa.kafka_server import KafkaCluster

FIRST_KAFKA_PORT = 21700
JAVA = ["java", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{os.environ.get('KAFKA_JARS')}/*"]
# The heap and collector settings of `kafka-server-start.sh`.
JVM_OPTIONS = ["-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]
PAGE_BYTES = 4096
EMPTY_PAGE = bytes(PAGE_BYTES)


class Cluster:
    """A node is known by the port of its Kafka listener. Both systems have their default settings."""

    def __init__(self, system: str, nodes: int, directory: Path) -> None:
        """Starts the brokers."""
        self.directory = directory
        self.kafka: KafkaCluster | None = None
        self.brokers: dict[int, launcher.Process] = {}
        if system == "Kafka":
            ports = [FIRST_KAFKA_PORT + 10 * number for number in range(nodes)]
            self.kafka = KafkaCluster(ports, directory, [*JAVA, *JVM_OPTIONS])
            self.kafka.start()
        else:
            description = {"service": "broker", "count": nodes, "listeners": ["kafka.listen"]}
            self.brokers = {node.port("kafka.listen"): node for node in launcher.up([description], directory)}
        self.ports = list(self.processes)
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in self.ports)

    @property
    def processes(self) -> Mapping[int, launcher.AnyProcess]:
        return self.kafka.processes if self.kafka else self.brokers

    def restart(self, port: int) -> None:
        if self.kafka:
            self.kafka.start(port)
        else:
            self.brokers[port] = launcher.restart(self.brokers[port], self.directory)

    def data_directory(self, port: int) -> Path:
        return self.kafka.data_directory(port) if self.kafka else self.directory / self.brokers[port].name

    def written_bytes_per_node(self) -> float:
        """Returns the mean size of the data directories, without the empty pages that both systems preallocate."""
        files = [file for port in self.ports for file in self.data_directory(port).rglob("*") if file.is_file()]
        return sum(map(written_bytes, files)) / len(self.ports)

    def peak_resident_mib(self) -> float:
        """Returns the highest resident memory that any node has had."""
        statuses = [Path(f"/proc/{process.pid}/status").read_text() for process in self.processes.values()]
        return max(int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) for status in statuses) / 1024

    def cpu_seconds(self) -> float:
        """Returns the user and system time of all nodes together."""
        ticks = 0
        for process in self.processes.values():
            fields_after_name = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
            user_ticks, system_ticks = fields_after_name[11:13]
            ticks += int(user_ticks) + int(system_ticks)
        return ticks / os.sysconf("SC_CLK_TCK")

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()


def written_bytes(file: Path) -> int:
    total = 0
    try:
        with file.open("rb") as stream:
            while page := stream.read(PAGE_BYTES):
                if page != EMPTY_PAGE[: len(page)]:
                    total += len(page)
    except FileNotFoundError:
        # The node has replaced a temporary file.
        return 0
    return total
