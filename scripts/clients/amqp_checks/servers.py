"""Brokers with AMQP listeners, and RabbitMQ, behind one interface. All servers listen on loopback only."""

from __future__ import annotations

import http.client
import json
import os
import signal
import socket
import ssl
import subprocess
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self
from urllib.parse import quote

from qa import launcher
from qa.servers import TIMEOUT_SECONDS, check_running, environment, open_log, wait_until

TOOLS = Path(os.environ.get("AMQP_TOOLS", ""))
SOURCES = Path(__file__).parent
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{TOOLS}/classes:{TOOLS}/java/*"]
LOOPBACK = "127.0.0.1"
RABBITMQ_FIRST_PORT = 29400
RABBITMQ_FIRST_DISTRIBUTION_PORT = 29410
EPMD_PORT = 29420
RABBITMQ_START_SECONDS = 300


def listens(port: int) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex((LOOPBACK, port)) == 0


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
        self.addresses: list[tuple[str, int]] = []
        self.processes: dict[int, launcher.AnyProcess] = {}

    @abstractmethod
    def start(self) -> None:
        """Starts all nodes, and waits until they accept clients."""

    @abstractmethod
    def restart(self, index: int) -> None:
        """Starts a node that has exited, and waits until it accepts clients."""

    @abstractmethod
    def leader(self, queue: str) -> int:
        """Returns the leader of a new quorum queue that a client has declared on node 0."""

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
        server = ["-addext", f"subjectAltName=IP:{LOOPBACK}", "-addext", "extendedKeyUsage=serverAuth"]
        create_certificate(self.directory, "node", "-CA", "ca.pem", "-CAkey", "ca.key", *server)

    def url(self, index: int = 0, password: str | None = None) -> str:
        """Without a password, the URL leaves the login to the client's defaults."""
        host, port = self.addresses[index]
        if not self.secure:
            return f"amqp://{host}:{port}"
        return f"amqps://app:{quote(password or self.password, safe='')}@{host}:{port}"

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

    def __init__(self, size: int = 3, secure: bool = False, node: dict[str, Any] | None = None) -> None:
        super().__init__(size, secure)
        self.node = node or {}
        self.nodes: list[launcher.Process] = []
        self.tokens: dict[str, str] = {}

    def start(self) -> None:
        node = {"service": "broker", "program": launcher.find_program("broker"), "count": self.size}
        description: dict[str, Any] = {"nodes": [node | {"listeners": ["amqp.listen"]} | self.node]}
        if self.secure:
            limited = {"roles": ["write", "consume"], "prefixes": ["app."]}
            description["tokens"] = {"admin": {"roles": ["admin"]}, "limited": limited}
            description["tls"] = {"certificate_file": "node.pem", "key_file": "node.key", "ca_file": "ca.pem"}
        arguments = ["up", "--file=-", "--detach", f"--owner={os.getpid()}"]
        started = launcher.run_launcher(arguments, self.directory, json.dumps(description))
        self.nodes = [launcher.Process(process) for process in started["processes"]]
        self.processes = dict(enumerate(self.nodes))
        self.addresses = [(LOOPBACK, process.port("amqp.listen")) for process in self.nodes]
        if self.secure:
            self.tokens = started["tokens"]
            self.password = self.tokens["admin"]

    def restart(self, index: int) -> None:
        self.nodes[index] = launcher.restart(self.nodes[index], self.directory)
        self.processes[index] = self.nodes[index]

    def leader(self, queue: str) -> int:
        names = [process.name for process in self.nodes]
        reported = []

        def has_leader() -> bool:
            reported.append(self.rest("GET", f"queues/{quote(queue, safe='')}")["placement"].get("leader"))
            return reported[-1] in names

        wait_until(f"{queue} has a leader", has_leader)
        return names.index(reported[-1])

    def rest(self, method: str, path: str, body: Any = None, index: int = 0) -> Any:
        """Sends a request that must succeed, and returns the JSON of the response."""
        port = self.nodes[index].port()
        connection = http.client.HTTPConnection(LOOPBACK, port, timeout=TIMEOUT_SECONDS)
        headers = {"content-type": "application/json"}
        if self.secure:
            context = ssl.create_default_context(cafile=self.ca_file)
            connection = http.client.HTTPSConnection(LOOPBACK, port, timeout=TIMEOUT_SECONDS, context=context)
            headers["authorization"] = f"Bearer {self.password}"
        try:
            connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            content = response.read()
        finally:
            connection.close()
        if response.status >= 300:
            raise RuntimeError(f"{method} {path} returned {response.status}: {content!r}")
        return json.loads(content) if content else None


class RabbitMq(Servers):
    """RabbitMQ with its default settings, and with an Erlang port mapper (epmd) of its own."""

    def __init__(self, size: int = 1, secure: bool = False) -> None:
        super().__init__(size, secure)
        self.addresses = [(LOOPBACK, RABBITMQ_FIRST_PORT + index) for index in range(size)]
        self.epmd: subprocess.Popen[bytes] | None = None
        if secure:
            self.password = "secret"

    def start(self) -> None:
        if self.epmd is None:
            self.start_epmd()
        for index in range(self.size):
            self.spawn(index)
        for index in range(self.size):
            self.await_listener(index)

    def start_epmd(self) -> None:
        """Erlang would otherwise start an epmd that outlives the check."""
        with open_log("epmd", self.directory) as log:
            command = ["epmd", "-address", LOOPBACK, "-port", str(EPMD_PORT)]
            self.epmd = subprocess.Popen(command, env=environment(), stdout=log, stderr=log)
        wait_until("epmd listens", lambda: listens(EPMD_PORT))
        # Nodes that start together would each generate a cookie.
        cookie = self.directory / ".erlang.cookie"
        cookie.write_text(os.urandom(16).hex())
        cookie.chmod(0o400)

    def restart(self, index: int) -> None:
        self.spawn(index)
        self.await_listener(index)

    def leader(self, queue: str) -> int:
        # By default, the node of the declaring client becomes the leader.
        return 0

    def configuration(self, index: int) -> str:
        address = f"{LOOPBACK}:{RABBITMQ_FIRST_PORT + index}"
        lines = ["log.console = true", "log.console.level = warning", "log.file = false"]
        lines.append(f"distribution.listener.interface = {LOOPBACK}")
        if self.secure:
            lines += ["listeners.tcp = none", f"listeners.ssl.1 = {address}", "ssl_options.verify = verify_none"]
            lines.append(f"ssl_options.certfile = {self.directory}/node.pem")
            lines.append(f"ssl_options.keyfile = {self.directory}/node.key")
            lines += ["default_user = app", f"default_pass = {self.password}"]
        else:
            lines.append(f"listeners.tcp.1 = {address}")
        if self.size > 1:
            lines.append("cluster_formation.peer_discovery_backend = classic_config")
            for peer in range(self.size):
                lines.append(f"cluster_formation.classic_config.nodes.{peer + 1} = rabbit-{peer}@localhost")
        return "\n".join(lines) + "\n"

    def spawn(self, index: int) -> None:
        name = f"rabbit-{index}"
        data = self.directory / name
        data.mkdir(exist_ok=True)
        (data / "rabbitmq.conf").write_text(self.configuration(index))
        variables = {
            "HOME": str(self.directory),
            "LANG": "C.UTF-8",
            "ERL_CRASH_DUMP": str(data / "crash.dump"),
            "ERL_EPMD_ADDRESS": LOOPBACK,
            "ERL_EPMD_PORT": str(EPMD_PORT),
            "ERL_FLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_NODENAME": f"{name}@localhost",
            "RABBITMQ_DIST_PORT": str(RABBITMQ_FIRST_DISTRIBUTION_PORT + index),
            "RABBITMQ_CONFIG_FILE": str(data / "rabbitmq.conf"),
            "RABBITMQ_ADVANCED_CONFIG_FILE": str(data / "advanced.config"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(data / "enabled_plugins"),
            "RABBITMQ_CONF_ENV_FILE": os.devnull,
            "RABBITMQ_MNESIA_BASE": str(data),
            "RABBITMQ_LOG_BASE": str(data),
            # Makes the start script `exec` the server, so that signals reach it.
            "RUNNING_UNDER_SYSTEMD": "true",
        }
        with open_log(name, self.directory) as log:
            process = subprocess.Popen(["rabbitmq-server"], env=environment() | variables, stdout=log, stderr=log)
        self.processes[index] = process

    def await_listener(self, index: int) -> None:
        def is_up() -> bool:
            check_running(f"rabbit-{index}", self.processes[index], self.directory)
            return listens(RABBITMQ_FIRST_PORT + index)

        wait_until(f"rabbit-{index} listens", is_up, RABBITMQ_START_SECONDS)

    def close(self) -> None:
        if self.epmd:
            self.epmd.kill()
            self.epmd.wait()
        super().close()
