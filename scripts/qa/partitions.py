"""Network partitions between a private network namespace and a second one, which holds the minority."""

import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass


def is_possible() -> bool:
    """Returns true in a namespace of `qa.namespaces`, where a cable cannot affect the machine's network."""
    has_only_loopback = [name for _, name in socket.if_nameindex()] == ["lo"]
    return has_only_loopback and shutil.which("ip") is not None


def ip(arguments: str, launcher: Sequence[str] = ()) -> None:
    subprocess.run([*launcher, "ip", *arguments.split()], check=True)


@dataclass(frozen=True)
class Cable:
    """A veth pair, with the IP address of each end. Both addresses are in one /24 network."""

    name: str
    minority: str
    majority: str

    @contextmanager
    def cut(self) -> Iterator[None]:
        ip(f"link set {self.name} down")
        try:
            yield
        finally:
            ip(f"link set {self.name} up")


@contextmanager
def minority(*cables: Cable) -> Iterator[list[str]]:
    """Yields the command that runs a program at the other end of the cables."""
    with subprocess.Popen(
        ["unshare", "--net", "cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as holder:
        assert holder.stdout is not None
        print(file=holder.stdin, flush=True)
        holder.stdout.readline()
        launcher = ["nsenter", f"--net=/proc/{holder.pid}/ns/net"]
        for cable in cables:
            ip(f"link add {cable.name} type veth peer name {cable.name} netns {holder.pid}")
            for host, side in ((cable.majority, []), (cable.minority, launcher)):
                ip(f"address add {host}/24 dev {cable.name}", side)
                ip(f"link set {cable.name} up", side)
                ip("link set lo up", side)
        try:
            yield launcher
        finally:
            for cable in cables:
                ip(f"link delete {cable.name}")
