"""Brokers with NATS listeners, and nats-server, behind one interface."""

import json
import os
import signal
import subprocess
from abc import abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from qa import clusters
from qa.clusters import LOOPBACK, listens
from qa.partitions import Cable
from qa.servers import check_running, environment, open_log, wait_until

TOOLS = Path(os.environ.get("NATS_TOOLS", ""))
SOURCES = Path(__file__).parent
PEER_CABLE = Cable("peers", "10.9.0.2", "10.9.0.1")
CLIENT_CABLE = Cable("clients", "10.9.1.2", "10.9.1.1")
FIRST_PORT = 29700
PORTS_PER_NODE = 3


@dataclass(frozen=True)
class Location:
    """The addresses of a node, and the command that runs a program in its network namespace."""

    first_port: int
    client_host: str = LOOPBACK
    peer_host: str = LOOPBACK
    wrapper: Sequence[str] = ()

    @property
    def nats(self) -> str:
        return f"{self.client_host}:{self.first_port}"

    @property
    def peer(self) -> str:
        return f"{self.peer_host}:{self.first_port + 1}"

    @property
    def http(self) -> str:
        return f"{self.client_host}:{self.first_port + 2}"


def locate(size: int, minority: Sequence[str]) -> list[Location]:
    """With the command of `qa.partitions.minority`, node 0 is at the far end of both cables."""
    ports = [FIRST_PORT + PORTS_PER_NODE * index for index in range(size)]
    if not minority:
        return [Location(port) for port in ports]
    majority = [Location(port, CLIENT_CABLE.majority, PEER_CABLE.majority) for port in ports[1:]]
    return [Location(ports[0], CLIENT_CABLE.minority, PEER_CABLE.minority, minority), *majority]


class Servers(clusters.Servers):
    """A cluster that serves NATS. Clients reach every node also while `PEER_CABLE` is cut."""

    shutdown_signal = signal.SIGTERM

    @abstractmethod
    def leader(self) -> int:
        """Returns the catalog leader."""

    def create_certificates(self) -> None:
        self.hosts += [CLIENT_CABLE.minority, CLIENT_CABLE.majority]
        super().create_certificates()

    def url(self, index: int = 0, token: str | None = None) -> str:
        host, port = self.addresses[index]
        return f"tls://{token or self.password}@{host}:{port}" if self.secure else f"nats://{host}:{port}"

    def port(self, index: int = 0) -> int:
        return self.addresses[index][1]

    def shut_down(self, index: int) -> None:
        """Stops a node gracefully."""
        self.processes[index].send_signal(self.shutdown_signal)
        self.processes[index].wait()


class Brokers(clusters.Brokers, Servers):
    listener = "nats.listen"
    consumer_role = "read"

    def __init__(
        self, size: int = 3, secure: bool = False, minority: Sequence[str] = (), node: dict[str, Any] | None = None
    ) -> None:
        super().__init__(size, secure, node)
        self.minority = minority

    def describe_nodes(self) -> list[dict[str, Any]]:
        if not self.minority:
            return super().describe_nodes()
        nodes = []
        for location in locate(self.size, self.minority):
            # As with nats-server, the clients stay on their side of the partition.
            nats = {"listen": [location.nats], "isolation_timeout_seconds": 3600}
            settings = {"listen": location.http, "peer_listen": location.peer, "nats": nats}
            nodes.append({"settings": settings, "wrapper": list(location.wrapper), "flags": ["--insecure"]})
        return nodes

    def leader(self) -> int:
        return self.await_leader("the catalog", lambda: self.rest("GET", "cluster").get("leader"))


class NatsServers(Servers):
    """nats-server with its default settings, and without JetStream."""

    # Starts the lame duck mode.
    shutdown_signal = signal.SIGUSR2

    def __init__(self, size: int = 3, secure: bool = False, minority: Sequence[str] = ()) -> None:
        super().__init__(size, secure)
        self.locations = locate(size, minority)
        self.addresses = [(location.client_host, location.first_port) for location in self.locations]

    def start(self) -> None:
        for index in range(self.size):
            self.restart(index)

    def leader(self) -> int:
        # The nodes have no leader.
        return 0

    def configuration(self, location: Location) -> dict[str, Any]:
        settings: dict[str, Any] = {"listen": location.nats, "lame_duck_grace_period": "1s"}
        if self.size > 1:
            routes = [f"nats://{peer.peer}" for peer in self.locations if peer != location]
            # By default, the nodes take more than a minute to notice a partition.
            settings["cluster"] = {"name": "checks", "listen": location.peer, "routes": routes, "ping_interval": "3s"}
        if self.secure:
            settings["authorization"] = {"token": self.password, "timeout": 60}
            settings["tls"] = {"cert_file": "node.pem", "key_file": "node.key", "timeout": 60}
        return settings

    def restart(self, index: int) -> None:
        name = f"nats-{index}"
        location = self.locations[index]
        (self.directory / f"{name}.conf").write_text(json.dumps(self.configuration(location), indent=2))
        command = [*location.wrapper, os.environ["NATS_SERVER"], f"--config={name}.conf"]
        with open_log(name, self.directory) as log:
            process = subprocess.Popen(command, cwd=self.directory, env=environment(), stdout=log, stderr=log)
        self.processes[index] = process

        def is_up() -> bool:
            check_running(name, process, self.directory)
            return listens(location.first_port, location.client_host)

        wait_until(f"{name} listens", is_up)
