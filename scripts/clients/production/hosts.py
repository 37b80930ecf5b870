"""Hosts as systemd-nspawn containers on a bridge. Use them only in private network, mount and PID namespaces."""

import shutil
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

NAMES = ("node1", "node2", "node3")
NEW_NAME = "node4"
# The administrator's machine, which also runs Jaeger.
OWN_ADDRESS = "192.0.2.100"
ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate((*NAMES, NEW_NAME), 1)}
STORES = ("coordinator", "broker", "replica")
SERVICES = (*STORES, "gateway")

# Each systemd sees only its own cgroup, as the root of a version 2 hierarchy.
BOOT = """echo $$ >"$0/cgroup.procs"
exec unshare --cgroup --pid --fork --mount-proc sh -ec '
    mount -t sysfs sysfs /sys
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    exec systemd-nspawn "$@"' sh "$@"
"""


def run(*command: str | Path) -> str:
    """Returns the standard output of a command, which must succeed."""
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == 0, f"{command} failed:\n{result.stdout}{result.stderr}"
    return result.stdout


def ssh(host: str, command: str) -> str:
    return run("ssh", f"root@{host}", command)


def eventually[T](check: Callable[..., T], *arguments: object) -> T:
    """Retries a check until it raises no AssertionError."""
    deadline = time.monotonic() + 120
    while True:
        try:
            return check(*arguments)
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(1)


@dataclass
class Hosts:
    work: Path
    image: Path
    programs: Path
    cgroup: Path

    def create_network(self) -> None:
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "lan", "up", "type", "bridge")
        run("ip", "address", "add", f"{OWN_ADDRESS}/24", "dev", "lan")
        addresses = {"localhost": "127.0.0.1", "jaeger": OWN_ADDRESS, **ADDRESSES}
        names = self.work / "installation/etc/hosts"
        names.write_text("".join(f"{address} {name}\n" for name, address in addresses.items()))
        run("mount", "--bind", names, "/etc/hosts")

    def create_ssh_client(self) -> Path:
        """Returns a directory for PATH, whose `ssh` has a new key and ignores the user's own settings."""
        directory = self.work / "ssh"
        directory.mkdir()
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / "key")
        run("install", "-D", directory / "key.pub", self.work / "installation/root/.ssh/authorized_keys")
        (directory / "known_hosts").write_text("* " + (self.image / "etc/ssh/ssh_host_ed25519_key.pub").read_text())
        (directory / "config").write_text(
            f"IdentityFile {directory}/key\nUserKnownHostsFile {directory}/known_hosts\n"
            "BatchMode yes\nConnectTimeout 20\nKexAlgorithms curve25519-sha256\n"
        )
        (directory / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {directory}/config "$@"\n')
        (directory / "ssh").chmod(0o755)
        return directory

    def boot(self, name: str) -> None:
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "up", "master", "lan", "type", "veth", "peer", "eth0", "netns", name)
        run("ip", "-n", name, "address", "add", f"{ADDRESSES[name]}/24", "dev", "eth0")
        run("ip", "-n", name, "link", "set", "eth0", "up")
        run("ip", "-n", name, "link", "set", "lo", "up")

        home = self.work / name
        for directory in (home / "root", home / "upper", home / "scratch", self.cgroup / name):
            directory.mkdir(parents=True)
        layers = f"lowerdir={self.work}/installation:{self.image},upperdir={home}/upper,workdir={home}/scratch"
        run("mount", "-t", "overlay", "-o", layers, "overlay", home / "root")
        (home / "root/etc/hostname").write_text(name)

        options = [
            *("--boot", "--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=delete"),
            f"--machine={name}",
            f"--directory={home}/root",
            f"--network-namespace-path=/run/netns/{name}",
            f"--bind-ro={self.programs}:/usr/local/bin",
        ]
        with (home / "console.log").open("w") as log:
            command = ["sh", "-ec", BOOT, str(self.cgroup / name), *options]
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        def check_booted() -> None:
            if process.poll() is not None:
                raise RuntimeError(f"{name} does not boot: {(home / 'console.log').read_text()}")
            ssh(name, "systemctl is-active multi-user.target")

        eventually(check_booted)

    def print_logs(self) -> None:
        for journal in sorted(self.work.glob("*/root/var/log/journal")):
            for unit in (*SERVICES, "backup"):
                selection = [f"--directory={journal}", f"--unit=quartet-{unit}*", "--lines=10"]
                subprocess.run(["journalctl", "--no-pager", "--quiet", *selection], check=False)
