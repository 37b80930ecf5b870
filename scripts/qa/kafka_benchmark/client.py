"""The process of `Client.java`."""

import itertools
import subprocess
import sys
from pathlib import Path

from .clusters import JAVA, Cluster


class Client:
    def __init__(self) -> None:
        command = [*JAVA, str(Path(__file__).with_name("Client.java"))]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.topics = (f"topic-{number}" for number in itertools.count())

    def call(self, *words: object) -> float:
        assert self.process.stdout is not None
        print(*words, file=self.process.stdin, flush=True)
        return float(self.process.stdout.readline() or sys.exit("error: the client has failed"))

    def new_topic(self, cluster: Cluster, *, synced: bool = False) -> str:
        return self.create(cluster, next(self.topics), synced=synced)

    def create(self, cluster: Cluster, name: str, *, synced: bool = False, partitions: int = 1) -> str:
        """Returns the first words of the commands for the topic."""
        topic = f"{cluster.bootstrap} {name}"
        self.call(topic, "create", partitions, len(cluster.ports), synced)
        return topic

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
