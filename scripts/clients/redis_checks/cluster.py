"""Replica nodes with Redis listeners, and Redis itself."""

import json
import os
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import redis
from qa.launcher import AnyProcess
from qa.servers import Node, check_running, open_log, start, succeed, wait_until
from redis.backoff import NoBackoff
from redis.retry import Retry

FIRST_PORT = 29200
REDIS_PORT_OFFSET = 2
COORDINATOR_PORT = 29290
TOOLS = Path(os.environ.get("REDIS_TOOLS", ""))
SOURCES = Path(__file__).parent
LOOPBACK = "127.0.0.1"


def listens(host: str, port: int) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex((host, port)) == 0


def find_primary(sentinels: Sequence[tuple[str, int]], password: str | None = None) -> redis.Redis:
    """Returns a client that follows failovers, and that sends no command twice."""
    options: dict[str, Any] = {"socket_timeout": 10, "socket_connect_timeout": 1, "password": password}
    options["retry"] = Retry(NoBackoff(), 0)
    sentinel = redis.Sentinel(sentinels, sentinel_kwargs=options | {"socket_timeout": 1}, **options)
    client: redis.Redis = sentinel.master_for("main")
    return client


def accepts_writes(client: redis.Redis) -> bool:
    try:
        return bool(client.set("probe", 1)) and bool(client.delete("probe"))
    except redis.RedisError:
        return False


class Processes:
    """Processes with a common temporary directory."""

    def __init__(self) -> None:
        self.temporary = tempfile.TemporaryDirectory()
        self.directory = Path(self.temporary.name)
        self.processes: dict[str, AnyProcess] = {}

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def close(self) -> None:
        for name in list(self.processes):
            self.kill(name)
        self.temporary.cleanup()

    def memory_mib(self, name: str, field: str) -> float:
        """Returns a field of the process's status, such as `VmRSS` or its peak `VmHWM`."""
        words = Path(f"/proc/{self.processes[name].pid}/status").read_text().split()
        return int(words[words.index(f"{field}:") + 1]) / 1024

    def await_listener(self, name: str, host: str, port: int) -> None:
        def is_up() -> bool:
            check_running(name, self.processes[name], self.directory)
            return listens(host, port)

        wait_until(f"{name} listens", is_up)

    def start_redis(self, port: int, settings: str = "", host: str = LOOPBACK, launcher: Sequence[str] = ()) -> None:
        """Starts Redis, or a Sentinel if the settings are those of one."""
        name = f"redis-{port}"
        (self.directory / name).mkdir()
        (self.directory / name / "conf").write_text(f'bind {host}\nport {port}\nprotected-mode no\nsave ""\n{settings}')
        command = [*launcher, "redis-server", "./conf", *(["--sentinel"] if "sentinel" in settings else [])]
        with open_log(name, self.directory) as log:
            self.processes[name] = subprocess.Popen(command, cwd=self.directory / name, stdout=log, stderr=log)
        self.await_listener(name, host, port)

    def run(self, *command: str | Path, status: int = 0) -> str:
        """Runs a program that must exit with `status`, and returns its output."""
        result = subprocess.run(command, cwd=self.directory, capture_output=True, text=True, timeout=600, check=False)
        if result.returncode != status:
            raise RuntimeError(f"{command} exited with {result.returncode}:\n{result.stdout}\n{result.stderr[-4000:]}")
        return result.stdout


class Cluster(Processes):
    """One node, or a group with lease failover. `settings` are further lines of each configuration."""

    def __init__(self, hosts: Sequence[str] = (LOOPBACK,) * 3, settings: str = "") -> None:
        super().__init__()
        ports = [FIRST_PORT + 3 * number for number in range(len(hosts))]
        self.addresses = [(host, port + REDIS_PORT_OFFSET) for host, port in zip(hosts, ports, strict=True)]
        self.launchers: dict[str, Sequence[str]] = {}
        self.token: str | None = None
        members = ", ".join(
            f'{{ name = "r{port}", url = "http://{host}:{port}", peer_url = "http://{host}:{port + 1}" }}'
            for host, port in zip(hosts, ports, strict=True)
        )
        coordinator = f"{hosts[-1]}:{COORDINATOR_PORT}"
        self.coordinator = Node("coordinator", "c", COORDINATOR_PORT, flags=["--insecure", "--listen", coordinator])
        group = f'replication = {{ failover = "lease", coordinator = ["http://{coordinator}"], members = [{members}] }}'
        self.nodes = []
        for host, port in zip(hosts, ports, strict=True):
            lines = [group if len(hosts) > 1 else "", f'redis.listen = ["{host}:{port + REDIS_PORT_OFFSET}"]', settings]
            flags = ["--insecure", "--listen", f"{host}:{port}", "--peer-listen", f"{host}:{port + 1}"]
            self.nodes.append(Node("replica", f"r{port}", port, "\n".join(lines), flags if host != LOOPBACK else []))

    def require_token(self) -> None:
        self.token = self.new_token("admin", "--role=admin")
        for node in self.nodes:
            node.settings += '\nauth.tokens_file = "tokens"\n'

    def new_token(self, name: str, *flags: str) -> str:
        return self.run("quartet", "token", "new", name, "--file=tokens", *flags).strip()

    def start(self, *nodes: Node) -> None:
        """Starts these nodes, or all."""
        if len(self.nodes) > 1 and self.coordinator.name not in self.processes:
            self.processes[self.coordinator.name] = start(self.coordinator, self.directory)
        for node in nodes or self.nodes:
            self.processes[node.name] = start(node, self.directory, self.launchers.get(node.name, ()))
        for node in nodes or self.nodes:
            self.await_listener(node.name, self.addresses[(node.port - FIRST_PORT) // 3][0], node.port)

    def client(self) -> redis.Redis:
        """Waits for a primary, and returns a Sentinel client."""
        client = find_primary(self.addresses, self.token)
        wait_until("the group has a primary", lambda: accepts_writes(client))
        return client

    def primary(self) -> Node:
        _, port = self.client().connection_pool.get_master_address()  # type: ignore[attr-defined]
        return next(node for node in self.nodes if node.port + REDIS_PORT_OFFSET == port)

    def url(self, node: Node | None = None) -> str:
        password = f":{self.token}@" if self.token else ""
        return f"redis://{password}{LOOPBACK}:{(node or self.primary()).port + REDIS_PORT_OFFSET}"

    def rest(self, method: str, path: str, body: bytes | None = None) -> bytes:
        """Sends a request that must succeed to the primary."""
        headers = {"authorization": f"Bearer {self.token}"} if self.token else {}
        return succeed(self.primary().port, method, f"/v1/{path}", body, headers).body

    def verify(self) -> None:
        """Fails unless all nodes have the same data."""
        comparison = json.loads(self.rest("GET", "replication/verify?count=true"))
        if not comparison["equal"]:
            raise AssertionError(f"the nodes differ: {comparison}")
