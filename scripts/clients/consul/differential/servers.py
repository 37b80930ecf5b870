"""Starts Consul and the coordinator on free loopback ports."""

import json
import os
import random
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from qa import launcher

from .client import Client, wait_until
from .messages import AGENT_NODE, Request, host_node

START_ATTEMPTS = 3


def free_ports(count: int) -> list[int]:
    """Ports that are free for TCP and UDP, below the range from which outgoing connections take theirs."""
    ports: list[int] = []
    with ExitStack() as sockets:
        while len(ports) < count:
            port = random.SystemRandom().randrange(22000, 32000)
            try:
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    sockets.enter_context(socket.socket(type=kind)).bind(("127.0.0.1", port))
            except OSError:
                continue
            ports.append(port)
    return ports


def consul_flags(ports: list[int]) -> list[str]:
    settings = {
        "disable_update_check": "true",
        # Otherwise the agent delays writing a check's output to the catalog.
        "check_update_interval": json.dumps("0s"),
        "performance": "{ raft_multiplier = 1 }",
        "ports": "{{ http = {}, dns = {}, server = {}, serf_lan = {}, serf_wan = -1 }}".format(*ports),
    }
    return ["-data-dir=data", *(f"-hcl={name} = {value}" for name, value in settings.items())]


def consul_command(ports: list[int]) -> list[str]:
    return ["consul", "agent", "-server", "-bootstrap", "-bind=127.0.0.1", f"-node={AGENT_NODE}", *consul_flags(ports)]


def agent_command(server: Client, host: str, ports: list[int]) -> list[str]:
    """A Consul agent on another host, which joins `server`."""
    flags = [f"-bind={host}", f"-node={host_node(host)}", f"-join=127.0.0.1:{server.ports[3]}"]
    return ["consul", "agent", *flags, *consul_flags(ports)]


@contextmanager
def running_coordinator(directory: Path, *, host_nodes: bool = False) -> Iterator[Client]:
    """Starts a coordinator and kills it at the end."""
    consul = {"node_name": AGENT_NODE, "check_update_interval_seconds": 0, "host_nodes": host_nodes}
    listeners = ["consul.listen", "consul.dns_listen"]
    node = {"service": "coordinator", "listeners": listeners, "settings": {"consul": consul}}
    directory.mkdir(parents=True)
    with launcher.cluster([node], directory) as (coordinator,):
        ports = [coordinator.port(listener) for listener in (*listeners, "listen", "peer_listen")]
        client = Client(ports, is_consul=False, host=None)
        try:
            wait_until("the coordinator is ready", lambda: is_ready(client))
            yield client
        except Exception as error:
            error.add_note(f"end of the log of {directory.name}:\n{coordinator.log.read_text()[-2000:]}")
            raise


def is_ready(client: Client) -> bool:
    """Consul's agent adds its node's metadata to the catalog in its first sync, after the election."""
    try:
        response = client.send(Request("GET", "health/service", "consul"))
    except OSError:
        return False
    return response.status == 200 and (not client.is_consul or any(entry["Node"]["Meta"] for entry in response.body))


@contextmanager
def running(command: Callable[[list[int]], list[str]], directory: Path, host: str | None = None) -> Iterator[Client]:
    """Starts a Consul agent and kills it at the end. Retries if it exits, since another process can take its ports."""
    for attempt in range(START_ATTEMPTS):
        home = directory / str(attempt)
        home.mkdir(parents=True)
        ports = free_ports(4)
        client = Client(ports, is_consul=True, host=host)
        with (home / "log").open("wb") as log:
            environment = {"PATH": os.environ["PATH"]}
            process = subprocess.Popen(command(ports), cwd=home, env=environment, stdout=log, stderr=log)
        try:
            if has_started(process, client):
                yield client
                return
        except Exception as error:
            error.add_note(f"end of the log of {directory.name}:\n{(home / 'log').read_text()[-2000:]}")
            raise
        finally:
            process.kill()
            process.wait()
    raise RuntimeError(f"{directory.name} did not start:\n{(home / 'log').read_text()}")


def has_started(process: subprocess.Popen[bytes], client: Client) -> bool:
    wait_until("the server is ready", lambda: process.poll() is not None or is_ready(client))
    return process.poll() is None
