"""A network namespace for each node. The namespace of the case routes between them, and has the clients."""

import json
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from qa import partitions
from qa.partitions import Cable, ip

DELAY_DEVICE = "delay"
DELAY_TABLE = 100


@dataclass(frozen=True)
class Host:
    address: str
    device: str
    """The name of both ends of the host's link."""
    wrapper: list[str]
    """The command that runs a program on the host."""

    def received_bytes(self) -> int:
        """Returns the bytes that have crossed the link to the host. A batch of segments has one header."""
        [link] = json.loads(subprocess.check_output(["ip", "-json", "-statistics", "link", "show", self.device]))
        return int(link["stats64"]["tx"]["bytes"])

    @contextmanager
    def throttled(self, mbit_per_second: int) -> Iterator[None]:
        """Limits both directions. The queue is long enough that TCP rarely loses a packet."""
        bucket = ["tbf", "rate", f"{mbit_per_second}mbit", "burst", "16kb", "latency", "400ms"]
        ends: list[list[str]] = [[], self.wrapper]
        for end in ends:
            subprocess.run([*end, "tc", "qdisc", "add", "dev", self.device, "root", *bucket], check=True)
        yield
        for end in ends:
            subprocess.run([*end, "tc", "qdisc", "delete", "dev", self.device, "root"], check=True)


@contextmanager
def hosts(count: int) -> Iterator[list[Host]]:
    if not partitions.is_possible():
        raise RuntimeError("the hosts need an empty, private network namespace")
    settings = Path("/proc/sys/net/ipv4")
    (settings / "ip_forward").write_text("1")
    # A delayed packet arrives on another device than that of its sender.
    for devices in ("all", "default"):
        (settings / "conf" / devices / "rp_filter").write_text("0")
    with ExitStack() as stack:
        created = []
        for number in range(1, count + 1):
            cable = Cable(f"host{number}", minority=f"198.18.{number}.2", majority=f"198.18.{number}.1")
            wrapper = stack.enter_context(partitions.minority(cable))
            ip(f"route add default via {cable.majority}", wrapper)
            created.append(Host(cable.minority, cable.name, wrapper))
        yield created


@contextmanager
def routing_rules(rules: list[str]) -> Iterator[None]:
    for rule in rules:
        ip(f"rule add {rule}")
    yield
    for rule in rules:
        ip(f"rule delete {rule}")


@contextmanager
def dropping(senders: list[Host], receivers: list[Host]) -> Iterator[None]:
    """Drops the packets of one direction silently."""
    links = [f"from {sender.address} to {receiver.address}" for sender in senders for receiver in receivers]
    with routing_rules([f"{link} blackhole" for link in links]):
        yield


@contextmanager
def delayed(senders: Iterable[Host], delay_seconds: float, jitter_seconds: float) -> Iterator[None]:
    """Delays the packets between hosts. The clients' packets are not forwarded, so they have no delay."""
    command = [sys.executable, "-m", "clients.progress.delay", DELAY_DEVICE, str(delay_seconds), str(jitter_seconds)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as relay:
        try:
            if relay.stdout is None or not relay.stdout.readline():
                raise RuntimeError("cannot create a TUN device; check the permissions of /dev/net/tun")
            ip(f"link set {DELAY_DEVICE} up")
            ip(f"route add default dev {DELAY_DEVICE} table {DELAY_TABLE}")
            with routing_rules([f"iif {sender.device} table {DELAY_TABLE}" for sender in senders]):
                yield
            if relay.poll() is not None:
                raise RuntimeError("the process that delays the packets has exited")
        finally:
            relay.kill()
