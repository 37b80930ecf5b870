"""Three nodes of one service with tokens and default settings, and the faults of one node."""

import json
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from qa import ROOT, launcher
from qa.growth.client import Client
from qa.servers import check_running, wait_until

from . import network
from .case import Case

NODES = 3
HTTP_PORT = 7000
PEER_PORT = 7001
PORTS = {"kafka": 9092, "amqp": 5672, "nats": 4222, "redis": 6379, "consul": 8500, "dns": 8600}
LISTENERS = {"broker": ["kafka", "amqp", "nats"], "replica": ["redis"], "coordinator": ["consul"], "gateway": []}
TOPIC = "/v1/topics/rest"
SLOW_SYNC_SOURCE = ROOT / "crates/e2e/tests/faults/soak/slow_sync.c"
HUNG_SYNC_MS = 10**9


@dataclass(eq=False)
class Node:
    service: str
    name: str
    host: network.Host
    environment: dict[str, str] = field(default_factory=dict)
    process: launcher.Process = field(init=False)
    admin: Client = field(init=False)

    @property
    def url(self) -> str:
        return f"http://{self.host.address}:{HTTP_PORT}"

    def address(self, protocol: str) -> str:
        return f"{self.host.address}:{PORTS[protocol]}"

    def describe(self) -> dict[str, Any]:
        settings: dict[str, Any] = {name: {"listen": [self.address(name)]} for name in LISTENERS[self.service]}
        settings["listen"] = f"{self.host.address}:{HTTP_PORT}"
        settings["peer_listen"] = f"{self.host.address}:{PEER_PORT}"
        # The peers use no TLS, because their network is private to the case. Clients still need a token.
        settings["insecure"] = True
        if self.service == "coordinator":
            settings["consul"] |= {"dns_listen": [self.address("dns")], "dns_services": ["*"]}
        return {
            "service": self.service,
            "name": self.name,
            "program": launcher.find_program(self.service),
            "settings": settings,
            "environment": self.environment,
            "wrapper": self.host.wrapper,
        }

    def responds(self, path: str) -> bool:
        return self.admin.attempt("GET", path).status == 200


class Cluster:
    def __init__(self, service: str, directory: Path, all_nodes: list[Node]) -> None:
        self.service = service
        self.directory = directory
        self.all_nodes = all_nodes
        self.nodes = [node for node in all_nodes if node.service == service]
        """The nodes of the measured service."""
        self.token = ""

    @property
    def headers(self) -> dict[str, str]:
        return {"authorization": f"Bearer {self.token}"}

    def start_stopped_nodes(self) -> None:
        nodes = [node.describe() for node in self.all_nodes]
        description = {"nodes": nodes, "tokens": {"admin": {"roles": ["admin"]}}}
        arguments = ["up", "--file=-", "--detach", "--no-wait", f"--owner={os.getpid()}"]
        started = launcher.run_launcher(arguments, self.directory, json.dumps(description))
        self.token = started["tokens"]["admin"]
        processes = {process["name"]: process for process in started["processes"]}
        for node in self.all_nodes:
            node.process = launcher.Process(processes[node.name])
            node.admin = Client(HTTP_PORT, self.token, node.host.address)

    def start_again(self, stopped: Node) -> None:
        """Fails if another node has crashed, because the launcher would restart it too."""
        for node in self.all_nodes:
            if node is not stopped:
                check_running(node.name, node.process, self.directory)
        self.start_stopped_nodes()

    def await_response(self, node: Node, path: str) -> None:
        def responds() -> bool:
            check_running(node.name, node.process, self.directory)
            return node.responds(path)

        wait_until(f"{node.name} passes {path}", responds)

    def await_redundancy(self) -> None:
        for node in self.all_nodes:
            self.await_response(node, "/readyz")
        for node in self.nodes:
            self.await_response(node, "/v1/node/safe-to-stop")

    def reported_leader(self) -> str | None:
        admin = next((node.admin for node in self.nodes if node.responds("/readyz")), None)
        if admin is None:
            return None
        if self.service == "broker":
            name = admin.call("GET", TOPIC).json()["placement"][0].get("leader")
        elif self.service == "replica":
            name = admin.call("GET", "/v1/replication").json()["lease"].get("holder")
        else:
            name = admin.call("GET", "/v1/cluster").json().get("leader")
        return str(name) if name else None

    def leader(self) -> Node:
        """Returns the node that orders the writes of `write_request`."""
        while (name := self.reported_leader()) is None:
            time.sleep(0.1)
        return next(node for node in self.nodes if node.name == name)

    def follower(self) -> Node:
        return self.peers_of(self.leader())[0]

    def peers_of(self, node: Node) -> list[Node]:
        return [peer for peer in self.nodes if peer is not node]

    def write_request(self, key: str) -> tuple[str, str]:
        """Returns the method and the path of a write through the native API."""
        return ("POST", f"{TOPIC}/messages") if self.service == "broker" else ("PUT", f"/v1/kv/{key}")

    @contextmanager
    def partitioned(self, node: Node, others: list[Node] | None = None) -> Iterator[None]:
        """Separates the node from `others`, by default its peers. Clients still reach it."""
        hosts = [other.host for other in others or self.peers_of(node)]
        with network.dropping([node.host], hosts), network.dropping(hosts, [node.host]):
            yield

    @contextmanager
    def unable_to_send(self, node: Node) -> Iterator[None]:
        with network.dropping([node.host], [peer.host for peer in self.peers_of(node)]):
            yield

    @contextmanager
    def paused(self, node: Node) -> Iterator[None]:
        node.process.send_signal(signal.SIGSTOP)
        yield
        node.process.send_signal(signal.SIGCONT)

    def preload_slow_sync(self) -> None:
        library = self.directory / "slow_sync.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, SLOW_SYNC_SOURCE], check=True)
        for node in self.nodes:
            node.environment = {"LD_PRELOAD": str(library), "SLOW_SYNC_FILE": f"{self.directory}/{node.name}.delay"}

    @contextmanager
    def hung_disk(self, node: Node) -> Iterator[None]:
        delay_file = Path(node.environment["SLOW_SYNC_FILE"])
        delay_file.write_text(str(HUNG_SYNC_MS))
        yield
        delay_file.unlink()


@contextmanager
def running(case: Case, *, has_gateway: bool = False, can_hang_disks: bool = False) -> Iterator[Cluster]:
    """Adds coordinators for the replica's lease and for the gateway's discovery. The gateway is the last node."""
    counts = {case.service: NODES}
    if case.service == "replica" or has_gateway:
        counts["coordinator"] = NODES
    if has_gateway:
        counts["gateway"] = 1
    with network.hosts(sum(counts.values())) as hosts:
        nodes: list[Node] = []
        for service, count in counts.items():
            for number in range(1, count + 1):
                nodes.append(Node(service, f"{service}-{number}", hosts[len(nodes)]))
        cluster = Cluster(case.service, Path(tempfile.mkdtemp(dir=case.directory)), nodes)
        if can_hang_disks:
            cluster.preload_slow_sync()
        cluster.start_stopped_nodes()
        try:
            cluster.await_redundancy()
            if case.service == "broker":
                nodes[0].admin.call("PUT", TOPIC, {})
            nodes[0].admin.call(*cluster.write_request("first"), b"first")
            cluster.await_redundancy()
            yield cluster
        finally:
            for node in nodes:
                node.process.kill()
