"""Starts three servers of either system."""

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from qa import launcher
from qa.servers import check_running, environment, open_log, request, wait_until

SYSTEMS = ["Quartet", "Consul"]
CONSUL_PORTS = {"n1": 21510, "n2": 21520, "n3": 21530}


@dataclass
class Server:
    port: int
    """The port of Consul's HTTP API."""
    pid: int

    def resident_mib(self) -> float:
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(re.findall(r"VmRSS:\s*(\d+)", status)[0]) / 1024

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(") ")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def start_consul(name: str, ports: dict[str, int], directory: Path) -> subprocess.Popen[bytes]:
    port = ports[name]
    settings = {
        "server": True,
        "bootstrap_expect": len(ports),
        "node_name": name,
        "data_dir": name,
        "bind_addr": "127.0.0.1",
        "ports": {"http": port, "server": port + 1, "serf_lan": port + 2, "serf_wan": -1, "dns": -1},
        "retry_join": [f"127.0.0.1:{peer + 2}" for peer in ports.values()],
        "retry_interval": "1s",
        "disable_update_check": True,
        # All clients of the benchmark have one address.
        "limits": {"http_max_conns_per_client": 10000},
    }
    (directory / f"{name}.json").write_text(json.dumps(settings))
    command = ["consul", "agent", f"-config-file={name}.json"]
    with open_log(name, directory) as log:
        return subprocess.Popen(command, cwd=directory, env=environment(), stdout=log, stderr=log)


def find_leader(ports: dict[str, int]) -> str | None:
    """Returns the leader's name once all servers are voters."""
    try:
        response = request(min(ports.values()), "GET", "/v1/operator/raft/configuration")
    except OSError:
        return None
    voters = [server for server in response.json()["Servers"] if server["Voter"]] if response.status == 200 else []
    return next((server["Node"] for server in voters if server["Leader"] and len(voters) == len(ports)), None)


@contextmanager
def cluster(system: str) -> Iterator[Server]:
    """Runs an empty cluster, and yields its leader."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        processes: dict[str, launcher.AnyProcess] = {}
        if system == "Consul":
            ports = CONSUL_PORTS
            for name in ports:
                processes[name] = stack.enter_context(start_consul(name, ports, directory))
                stack.callback(processes[name].kill)
        else:
            coordinators = {"service": "coordinator", "count": 3, "listeners": ["consul.listen"]}
            nodes = stack.enter_context(launcher.cluster([coordinators], directory))
            ports = {node.name: node.port("consul.listen") for node in nodes}
            processes |= {node.name: node for node in nodes}
        leader = None

        def has_leader() -> bool:
            nonlocal leader
            for name, process in processes.items():
                check_running(name, process, directory)
            leader = find_leader(ports)
            return leader is not None

        wait_until(f"{system} has a leader", has_leader)
        assert leader is not None
        yield Server(ports[leader], processes[leader].pid)
