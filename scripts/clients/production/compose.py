"""Runs deploy/compose.host.yaml without a Docker Engine.

Compose renders the file, and systemd starts each container's program with its user, variables and mounts.
"""

import json
import shlex
from pathlib import Path
from typing import Any

from qa import ROOT

from .hosts import NAMES, Hosts, eventually, run, ssh
from .manual import blocks, shell
from .page import check_doctor, check_served_certificates
from .protocols import check_clients


def run_in_container(host: str, container: dict[str, Any], option: str, arguments: list[str]) -> None:
    assert container["network_mode"] == "host"
    user, group = container["user"].split(":")
    command = ["systemd-run", option, "--property=ProtectSystem=strict", "--setenv=QUARTET_DATA_DIR=/data"]
    command += [f"--setenv={name}={value}" for name, value in container["environment"].items()]
    for volume in container["volumes"]:
        if volume["type"] == "volume":
            ssh(host, f"install -d -o {user} /srv/{volume['source']}")
            command.append(f"--property=BindPaths=/srv/{volume['source']}:{volume['target']}")
        else:
            command.append(f"--property=BindReadOnlyPaths=/etc/quartet:{volume['target']}")
    command += ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups", container["image"], *arguments]
    ssh(host, shlex.join(command))


def containers(host: str) -> dict[str, Any]:
    directory = Path("cluster", host).resolve()
    file = ROOT / "deploy/compose.host.yaml"
    rendered = run("env", f"HOST_DIR={directory}", "docker-compose", "--file", file, "config", "--format=json")
    return dict(json.loads(rendered)["services"])


def check(hosts: Hosts) -> None:
    for host in NAMES:
        hosts.boot(host)
    [setup, _] = blocks("containers.md", "Compose on several hosts")
    shell(setup)
    for host in NAMES:
        for name, container in containers(host).items():
            run_in_container(host, container, f"--unit=quartet-{name}-container", container.get("command") or [])
    shell(". cluster/admin/env")
    eventually(check_doctor)
    for container in containers(NAMES[0]).values():
        if "healthcheck" in container:
            run_in_container(NAMES[0], container, "--pipe", container["healthcheck"]["test"][2:])
    print("doctor has no warning, and the health checks pass")
    check_clients()

    shell("quartet init --out cluster --renew")
    shell(setup)
    eventually(check_served_certificates)
    print("the services load renewed certificates")
