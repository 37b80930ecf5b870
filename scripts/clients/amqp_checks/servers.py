"""Brokers with AMQP listeners, and RabbitMQ, behind one interface. All servers listen on loopback only."""

import os
import subprocess
from abc import abstractmethod
from pathlib import Path
from urllib.parse import quote

from qa import clusters
from qa.clusters import LOOPBACK, listens
from qa.servers import check_running, environment, open_log, wait_until

TOOLS = Path(os.environ.get("AMQP_TOOLS", ""))
SOURCES = Path(__file__).parent
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{TOOLS}/classes:{TOOLS}/java/*"]
RABBITMQ_FIRST_PORT = 29400
RABBITMQ_FIRST_DISTRIBUTION_PORT = 29410
EPMD_PORT = 29420
RABBITMQ_START_SECONDS = 300


class Servers(clusters.Servers):
    """A cluster that serves AMQP."""

    @abstractmethod
    def leader(self, queue: str) -> int:
        """Returns the leader of a new quorum queue that a client has declared on node 0."""

    def url(self, index: int = 0, password: str | None = None) -> str:
        """Without a password, the URL leaves the login to the client's defaults."""
        host, port = self.addresses[index]
        if not self.secure:
            return f"amqp://{host}:{port}"
        return f"amqps://app:{quote(password or self.password, safe='')}@{host}:{port}"


class Brokers(clusters.Brokers, Servers):
    listener = "amqp.listen"
    consumer_role = "consume"

    def leader(self, queue: str) -> int:
        path = f"queues/{quote(queue, safe='')}"
        return self.await_leader(queue, lambda: self.rest("GET", path)["placement"].get("leader"))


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
