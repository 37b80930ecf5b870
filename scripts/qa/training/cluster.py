"""Starts and stops the nodes of one configuration, so that each node writes its profile."""

import json
import os
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from qa import launcher
from qa.clusters import create_certificate

from .upstream import UpstreamPorts

PROFILE_VARIABLE = "LLVM_PROFILE_FILE"
TLS_FILES = {"certificate_file": "node.pem", "key_file": "node.key", "ca_file": "ca.pem"}
SAMPLE_RATIO = 0.25
LOG_TAIL_LINES = 8


class TrainingError(Exception):
    """A request has failed, or a node has not exited normally."""


@dataclass(frozen=True)
class Configuration:
    weight: float
    """The configuration's share of each load."""
    nodes: int = 1
    secure: bool = False
    """Enables TLS and tokens."""
    trace_detail: str | None = None
    """The setting `telemetry.detail`, or `None` to disable tracing."""

    def __str__(self) -> str:
        parts = ["1 node" if self.nodes == 1 else f"{self.nodes} nodes"]
        if self.secure:
            parts.append("TLS")
        if self.trace_detail:
            parts.append("traced")
        return ", ".join(parts)

    @property
    def is_default(self) -> bool:
        return not self.secure and not self.trace_detail


@dataclass
class NodeGroup:
    """The nodes of one service."""

    service: str
    listeners: list[str] = field(default_factory=list)
    settings: dict[str, Any] = field(default_factory=dict)


class Cluster:
    """The first group is the service in training. Each further group is a single node that this service calls."""

    def __init__(
        self, groups: list[NodeGroup], configuration: Configuration, upstream: UpstreamPorts, directory: Path
    ) -> None:
        self.groups = groups
        self.configuration = configuration
        self.upstream = upstream
        self.directory = directory
        self.processes: list[launcher.Process] = []
        self.token: str | None = None
        self.tls_contexts: dict[str | None, ssl.SSLContext] = {}
        if configuration.secure:
            create_certificates(directory)

    @property
    def nodes(self) -> list[launcher.Process]:
        """The running nodes of the service in training."""
        return self.nodes_of(self.groups[0].service)

    def nodes_of(self, service: str) -> list[launcher.Process]:
        return [process for process in self.processes if process.name.startswith(service)]

    def tls_context(self, protocol: str | None) -> ssl.SSLContext:
        if protocol not in self.tls_contexts:
            context = ssl.create_default_context(cafile=self.directory / TLS_FILES["ca_file"])
            if protocol:
                context.set_alpn_protocols([protocol])
            self.tls_contexts[protocol] = context
        return self.tls_contexts[protocol]

    def describe(self, group: NodeGroup) -> dict[str, Any]:
        is_trained = group is self.groups[0]
        settings = dict(group.settings)
        if self.configuration.secure:
            settings["peer_tls"] = TLS_FILES
        if self.configuration.trace_detail:
            settings["telemetry"] = {
                "otlp_endpoint": f"http://127.0.0.1:{self.upstream.collector}",
                "sample_ratio": SAMPLE_RATIO,
                "detail": self.configuration.trace_detail,
            }
        environment = {}
        if not is_trained:
            # The profile of a service must not depend on which other services are trained.
            environment[PROFILE_VARIABLE] = str(self.directory / "discarded-%p.profraw")
        elif profile := os.environ.get(PROFILE_VARIABLE):
            environment[PROFILE_VARIABLE] = os.path.abspath(profile)
        return {
            "service": group.service,
            "program": launcher.find_program(group.service),
            "count": self.configuration.nodes if is_trained else 1,
            "listeners": group.listeners,
            "settings": settings,
            "environment": environment,
        }

    def start(self) -> None:
        """Starts all nodes, with the data and the ports of an earlier start, and waits until they are ready."""
        description: dict[str, Any] = {"nodes": [self.describe(group) for group in self.groups]}
        if self.configuration.secure:
            description["tokens"] = {"training": {"roles": ["admin"]}}
            description["tls"] = TLS_FILES
        arguments = ["up", "--file=-", "--detach", f"--owner={os.getpid()}"]
        started = launcher.run_launcher(arguments, self.directory, json.dumps(description))
        self.processes = [launcher.Process(process) for process in started["processes"]]
        if self.configuration.secure:
            self.token = started["tokens"]["training"]

    def stop(self, processes: list[launcher.Process]) -> None:
        """Sends SIGTERM and waits, because a program writes its profile only if it exits normally."""
        for process in processes:
            process.terminate()
        for process in processes:
            process.wait()
        for process in processes:
            if process.returncode != 0:
                raise TrainingError(f"{process.name} exited with status {process.returncode}")
        self.processes = [process for process in self.processes if process not in processes]

    def stop_all(self) -> None:
        # The service in training stops first, because it deregisters from the coordinator.
        for group in self.groups:
            self.stop(self.nodes_of(group.service))

    @contextmanager
    def stopped(self, process: launcher.Process) -> Iterator[None]:
        self.stop([process])
        yield
        self.processes.append(launcher.restart(process, self.directory))

    def log_tails(self) -> str:
        lines = []
        for log in sorted(self.directory.glob("log/*.log")):
            lines.append(f"The end of {log.name}:")
            lines += log.read_text().splitlines()[-LOG_TAIL_LINES:]
        return "\n".join(lines)


def create_certificates(directory: Path) -> None:
    """Creates a CA, and one certificate for all listeners and for mutual TLS between the nodes."""
    authority = ["-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=critical,keyCertSign"]
    create_certificate(directory, "ca", *authority)
    node = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "extendedKeyUsage=serverAuth,clientAuth"]
    create_certificate(directory, "node", "-CA", "ca.pem", "-CAkey", "ca.key", *node)


@contextmanager
def running(groups: list[NodeGroup], configuration: Configuration, upstream: UpstreamPorts) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(prefix="quartet-training-") as directory:
        cluster = Cluster(groups, configuration, upstream, Path(directory))
        try:
            cluster.start()
            yield cluster
            cluster.stop_all()
        except Exception as error:
            error.add_note(cluster.log_tails())
            raise
        finally:
            for process in cluster.processes:
                process.terminate()
            for process in cluster.processes:
                process.wait()
