"""Clusters of brokers, and of the system whose protocol they serve, behind one interface."""

import http.client
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Self

from qa import launcher
from qa.servers import TIMEOUT_SECONDS, wait_until

LOOPBACK = "127.0.0.1"


def listens(port: int, host: str = LOOPBACK) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex((host, port)) == 0


def create_certificate(directory: Path, name: str, *options: str) -> None:
    command = ["openssl", "req", "-x509", "-config", "/dev/null", "-nodes", "-days", "1", "-subj", f"/CN={name}"]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-keyout", f"{name}.key", "-out", f"{name}.pem"]
    subprocess.run([*command, *options], cwd=directory, check=True, capture_output=True)


class Servers(ABC):
    """A cluster that runs inside a `with` block. A node is known by its index. `secure` requires TLS and a password."""

    def __init__(self, size: int, secure: bool) -> None:
        self.size = size
        self.secure = secure
        self.temporary = tempfile.TemporaryDirectory()
        self.directory = Path(self.temporary.name)
        self.ca_file = self.directory / "ca.pem"
        self.password = "guest"
        self.hosts = [LOOPBACK]
        """The IP addresses for which the certificate is valid."""
        self.addresses: list[tuple[str, int]] = []
        self.processes: dict[int, launcher.AnyProcess] = {}

    @abstractmethod
    def start(self) -> None:
        """Starts all nodes, and waits until they accept clients."""

    @abstractmethod
    def restart(self, index: int) -> None:
        """Starts a node that has exited, and waits until it accepts clients."""

    def __enter__(self) -> Self:
        try:
            if self.secure:
                self.create_certificates()
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def create_certificates(self) -> None:
        authority = ["-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=critical,keyCertSign"]
        create_certificate(self.directory, "ca", *authority)
        # When Node.js starts TLS on an open socket to an IP address, it verifies the name `localhost`.
        hosts = ",".join(["DNS:localhost", *(f"IP:{host}" for host in self.hosts)])
        server = ["-addext", f"subjectAltName={hosts}", "-addext", "extendedKeyUsage=serverAuth"]
        create_certificate(self.directory, "node", "-CA", "ca.pem", "-CAkey", "ca.key", *server)

    def kill(self, index: int) -> None:
        self.processes[index].kill()
        self.processes[index].wait()

    def crash_and_restart(self) -> None:
        for index in range(self.size):
            self.kill(index)
        self.start()

    @contextmanager
    def paused(self, index: int) -> Iterator[None]:
        self.processes[index].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.processes[index].send_signal(signal.SIGCONT)

    @contextmanager
    def killed(self, index: int) -> Iterator[None]:
        self.kill(index)
        try:
            yield
        finally:
            self.restart(index)

    def logs(self) -> str:
        """Returns the end of each server's log."""
        files = sorted(self.directory.glob("log/*.log"))
        return "\n".join(f"{file.name}:\n{file.read_text()[-1200:]}" for file in files)

    def close(self) -> None:
        for index in self.processes:
            self.kill(index)
        self.temporary.cleanup()


class Brokers(Servers):
    """Quartet. `node` has further keys of the brokers' entry in the cluster description.

    The password is a token with the role `admin`. `tokens` also has `limited`, for the names that start with `app.`.
    """

    listener: str
    """The setting with the address of the protocol's listener."""
    consumer_role: str
    """The role that receiving messages needs. The token `limited` has it, and `write`."""

    def __init__(self, size: int = 3, secure: bool = False, node: dict[str, Any] | None = None) -> None:
        super().__init__(size, secure)
        self.node = node or {}
        self.nodes: list[launcher.Process] = []
        self.tokens: dict[str, str] = {}

    def describe_nodes(self) -> list[dict[str, Any]]:
        return [{"count": self.size} | self.node]

    def describe_tokens(self) -> dict[str, Any]:
        """Returns further tokens of a secure cluster, by name."""
        return {}

    def start(self) -> None:
        broker = {"service": "broker", "program": launcher.find_program("broker"), "listeners": [self.listener]}
        description: dict[str, Any] = {"nodes": [broker | node for node in self.describe_nodes()]}
        if self.secure:
            limited = {"roles": ["write", self.consumer_role], "prefixes": ["app."]}
            description["tokens"] = {"admin": {"roles": ["admin"]}, "limited": limited} | self.describe_tokens()
            description["tls"] = {"certificate_file": "node.pem", "key_file": "node.key", "ca_file": "ca.pem"}
        arguments = ["up", "--file=-", "--detach", f"--owner={os.getpid()}"]
        started = launcher.run_launcher(arguments, self.directory, json.dumps(description))
        self.nodes = [launcher.Process(process) for process in started["processes"]]
        self.processes = dict(enumerate(self.nodes))
        self.addresses = [(process.host(self.listener), process.port(self.listener)) for process in self.nodes]
        if self.secure:
            self.tokens = started["tokens"]
            self.password = self.tokens["admin"]

    def restart(self, index: int) -> None:
        self.nodes[index] = launcher.restart(self.nodes[index], self.directory)
        self.processes[index] = self.nodes[index]

    def await_leader(self, what: str, read_leader: Callable[[], str | None]) -> int:
        """Returns the index of the broker whose name `read_leader` returns."""
        names = [process.name for process in self.nodes]
        reported = []

        def has_leader() -> bool:
            reported.append(read_leader() or "")
            return reported[-1] in names

        wait_until(f"{what} has a leader", has_leader)
        return names.index(reported[-1])

    def http_connection(self, index: int) -> http.client.HTTPConnection:
        node = self.nodes[index]
        if not self.secure:
            return http.client.HTTPConnection(node.host(), node.port(), timeout=TIMEOUT_SECONDS)
        context = ssl.create_default_context(cafile=self.ca_file)
        return http.client.HTTPSConnection(node.host(), node.port(), timeout=TIMEOUT_SECONDS, context=context)

    def call(self, method: str, path: str, body: bytes | None = None, index: int = 0) -> bytes:
        """Sends a request that must succeed, and returns the body of the response."""
        headers = {"content-type": "application/json"}
        if self.secure:
            headers["authorization"] = f"Bearer {self.password}"
        with closing(self.http_connection(index)) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            content = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{method} {path} returned {response.status}: {content!r}")
        return content

    def rest(self, method: str, path: str, body: Any = None, index: int = 0) -> Any:
        """Like `call`, for JSON and a path below `/v1/`."""
        content = self.call(method, f"/v1/{path}", None if body is None else json.dumps(body).encode(), index)
        return json.loads(content) if content else None

    def metric(self, name: str, index: int = 0) -> float:
        """Returns the sum of the series of a metric, which must exist."""
        text = self.call("GET", "/metrics", index=index).decode()
        values = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)
        if not values:
            raise LookupError(f"{self.nodes[index].name} has no metric {name}")
        return sum(map(float, values))
