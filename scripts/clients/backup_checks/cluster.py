"""A cluster of one service with a token, and two collections of records in it."""

import http.client
import json
import os
import shutil
import signal
from pathlib import Path
from typing import Any

from qa import launcher, servers

COLLECTIONS = ("orders", "load")


class Cluster:
    """A collection is a topic of the broker, and a key prefix of the other services."""

    def __init__(self, service: str, directory: Path, count: int = 3) -> None:
        directory.mkdir()
        self.service = service
        self.directory = directory
        # The replica service needs a coordinator for its failover.
        self.groups: list[dict[str, Any]] = [{"service": "coordinator"}] if service == "replica" else []
        self.groups.append({"service": service, "count": count})
        self.processes: list[launcher.Process] = []
        self.nodes: list[launcher.Process] = []
        self.data_dirs: dict[str, Path] = {}
        self.token = ""
        self.archive_token = ""
        self.shared_settings: dict[str, Any] = {}
        """Further top-level keys of the cluster description."""

    def start(self, *flags: str) -> None:
        nodes = [{"program": launcher.find_program(group["service"])} | group for group in self.groups]
        tokens = {"admin": {"roles": ["admin"]}, "archiver": {"roles": ["archive"]}}
        description = json.dumps({"nodes": nodes, "tokens": tokens} | self.shared_settings)
        arguments = ["up", "--file=-", "--detach", f"--owner={os.getpid()}", *flags]
        started = launcher.run_launcher(arguments, self.directory, description)
        self.token = started["tokens"]["admin"]
        self.archive_token = started["tokens"]["archiver"]
        self.processes = [launcher.Process(process) for process in started["processes"]]
        self.nodes = [process for process in self.processes if process.name.startswith(self.service)]
        self.data_dirs = {process["name"]: self.directory / process["data_dir"] for process in started["processes"]}

    def reserve(self) -> None:
        """Assigns the ports and the data directories, and leaves the directories absent."""
        self.start("--no-wait")
        self.kill()
        for data_dir in self.data_dirs.values():
            shutil.rmtree(data_dir, ignore_errors=True)

    def kill(self) -> None:
        for process in self.processes:
            process.send_signal(signal.SIGKILL)
        for process in self.processes:
            process.wait()

    def endpoints(self) -> str:
        return ",".join(f"http://{node.addresses['listen']}" for node in self.nodes)

    def request(self, node: launcher.Process, method: str, path: str, body: Any = None) -> servers.Response | None:
        """Returns None unless the request has succeeded."""
        try:
            response = servers.request(node.port(), method, path, body, {"authorization": f"Bearer {self.token}"})
        except OSError, http.client.HTTPException:
            return None
        return response if response.status < 300 else None

    def attempt(self, method: str, path: str, body: Any = None) -> servers.Response | None:
        """Sends the request once, to a running node."""
        running = [node for node in self.nodes if node.poll() is None]
        return self.request(running[0], method, path, body) if running else None

    def insist(self, method: str, path: str, body: Any = None) -> servers.Response:
        responses: list[servers.Response] = []

        def succeeds() -> bool:
            responses.extend(filter(None, [self.attempt(method, path, body)]))
            return bool(responses)

        servers.wait_until(f"{method} {path} succeeds", succeeds)
        return responses[0]

    def create_collections(self) -> None:
        if self.service == "broker":
            for collection in COLLECTIONS:
                self.insist("PUT", f"/v1/topics/{collection}", {})

    def write_request(self, collection: str, record: str) -> tuple[str, str, bytes]:
        if self.service == "broker":
            return "POST", f"/v1/topics/{collection}/messages", json.dumps(record).encode()
        return "PUT", f"/v1/kv/{collection}/{record}", record.encode()

    def write(self, collection: str, record: str) -> None:
        self.insist(*self.write_request(collection, record))

    def read(self, collection: str) -> list[dict[str, Any]]:
        """Returns the records with their versions, or with their offsets and times."""
        if self.service == "broker":
            path, field = f"/v1/topics/{collection}/messages?limit=1000", "messages"
        else:
            path, field = f"/v1/kv?prefix={collection}/&limit=1000", "items" if self.service == "replica" else "kvs"
        page = self.insist("GET", path).json()
        records = list(page[field])
        while page[field] and page.get("cursor"):
            page = self.insist("GET", f"{path}&cursor={page['cursor']}").json()
            records += page[field]
        return records

    def records(self, collection: str) -> set[str]:
        field = "data" if self.service == "broker" else "value"
        return {record[field].strip('"') for record in self.read(collection)}

    def destroy(self, collection: str) -> None:
        broker_path = f"/v1/topics/{collection}"
        self.insist("DELETE", broker_path if self.service == "broker" else f"/v1/kv/{collection}/?prefix=true")

    def leader(self, topic: str = "load") -> launcher.Process:
        """Waits for the primary, the leader, or the broker that leads `topic`."""
        leaders: list[launcher.Process] = []

        def has_leader() -> bool:
            leaders.extend(node for node in self.nodes if self.is_leader(node, topic))
            return bool(leaders)

        servers.wait_until("the cluster has a leader", has_leader)
        return leaders[0]

    def is_leader(self, node: launcher.Process, topic: str = "load") -> bool:
        paths = {"broker": f"/v1/topics/{topic}", "coordinator": "/v1/cluster", "replica": "/v1/replication"}
        response = self.request(node, "GET", paths[self.service])
        if response is None:
            return False
        status = response.json()
        if self.service == "broker":
            return bool(status["placement"][0].get("leader") == node.name)
        if self.service == "coordinator":
            return any(member["name"] == node.name and member["role"] == "leader" for member in status["members"])
        return bool(status["role"] == "primary")
