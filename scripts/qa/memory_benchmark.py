"""Measures the peak resident memory of each service under its worst request mix.

Half of the clients send all but the last byte of an 8 MB upload. The others request the largest responses of the
service and never read them. Each service runs with its default settings, first with the given number of clients and
then with ten times as many. A service that exceeds its Kubernetes memory limit is killed, as in a container.
"""

import argparse
import base64
import json
import re
import resource
import socket
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from qa import namespaces
from qa.launcher import Process
from qa.servers import Node, request, running, start, succeed, wait_until_ready

ROOT = Path(__file__).resolve().parents[2]
PORT = 21000
UPSTREAM_PORT = 21010
UPLOAD = memoryview(b" " * 8_000_000)
MEGABYTE = b"x" * 1_000_000
TEXT = {"content-type": "text/plain"}


def head(method: str, path: str, length: int) -> bytes:
    headers = f"host: localhost\r\ncontent-type: application/json\r\ncontent-length: {length}"
    return f"{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n".encode()


def get(path: str, accept: str = "*/*") -> bytes:
    return f"GET {path} HTTP/1.1\r\nhost: localhost\r\naccept: {accept}\r\n\r\n".encode()


def post(path: str, document: Any) -> bytes:
    body = json.dumps(document).encode()
    return head("POST", path, len(body)) + body


def fill_coordinator() -> list[bytes]:
    """Stores 10 MB, and returns requests for all of it."""
    for number in range(100):
        succeed(PORT, "PUT", f"/v1/kv/k/{number}", MEGABYTE[:100_000], TEXT)
    keys = {"key": base64.b64encode(b"k/").decode(), "range_end": base64.b64encode(b"k0").decode()}
    transaction = {"success": [{"request_range": keys}] * 128}
    return [post("/v3/kv/txn", transaction), post("/v3/kv/range", keys), get("/v1/kv?prefix=k/"), get("/v1/snapshot")]


def fill_broker() -> list[bytes]:
    """Stores 64 messages of 1 MB in a topic and in a queue, and returns requests for all of them."""
    succeed(PORT, "PUT", "/v1/topics/t", {"partitions": 4})
    succeed(PORT, "PUT", "/v1/topics/t/subscriptions/s", {"ack_deadline_seconds": 1})
    succeed(PORT, "PUT", "/v1/queues/q", {})
    for _ in range(64):
        succeed(PORT, "POST", "/v1/topics/t/messages", MEGABYTE, TEXT)
        succeed(PORT, "POST", "/v1/queues/q/messages", MEGABYTE, TEXT)
    return [
        get("/v1/topics/t/messages?limit=1000"),
        post("/v1/topics/t/subscriptions/s/pull", {"max": 1000}),
        post("/v1/queues/q/receive", {"max": 1000}),
        get("/v1/topics/t/messages?from=earliest", "text/event-stream"),
    ]


def fill_replica(port: int = PORT) -> list[bytes]:
    """Stores 16 values of 4 MB, and returns requests for them."""
    for number in range(16):
        succeed(port, "PUT", f"/v1/kv/k{number}", MEGABYTE * 4, TEXT)
    return [get("/v1/kv/k0"), get("/v1/kv?limit=1000"), get("/v1/snapshot"), get("/v1/changes?from=0:0")]


def fill_gateway() -> list[bytes]:
    """Fills the replica behind the gateway, and returns proxied downloads, calls and batches."""
    fill_replica(UPSTREAM_PORT)
    call = {"method": "kv.get", "data": {"key": "k0"}}
    return [get("/replica/v1/kv/k0"), post("/v1/rpc", call), post("/v1/rpc", [call] * 100)]


@dataclass
class Workload:
    service: str
    upload: tuple[str, str]
    """Method and path of the unfinished uploads."""
    fill: Callable[[], list[bytes]]
    small_path: str
    """A small read that must succeed during the load."""


WORKLOADS = [
    Workload("coordinator", ("POST", "/v3/kv/put"), fill_coordinator, "/v1/services"),
    Workload("broker", ("POST", "/v1/topics/t/messages"), fill_broker, "/v1/queues/q"),
    Workload("replica", ("POST", "/v1/batch"), fill_replica, "/v1/replication"),
    Workload("gateway", ("POST", "/v1/rpc"), fill_gateway, "/v1/methods"),
]


class Client:
    """Sends its request as fast as the server accepts it, and reads nothing."""

    def __init__(self, *parts: bytes | memoryview) -> None:
        self.parts = [memoryview(part) for part in parts]
        self.socket = socket.socket()
        # Small buffers keep the data in the server, and the kernel's memory low.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 256 * 1024)
        self.socket.setblocking(False)
        self.socket.connect_ex(("127.0.0.1", PORT))

    def send(self) -> None:
        try:
            while self.parts:
                self.parts[0] = self.parts[0][self.socket.send(self.parts[0]) :]
                if not self.parts[0]:
                    self.parts.pop(0)
        except BlockingIOError:
            pass
        except OSError:
            self.parts.clear()

    def status(self) -> str:
        with suppress(OSError):
            if line := self.socket.recv(12, socket.MSG_PEEK):
                return line[9:].decode()
        return "none"


def limit_mib(service: str) -> int:
    manifest = (ROOT / f"deploy/kubernetes/base/{service}/{service}.yaml").read_text()
    amount, unit = re.findall(r"limits: \{ memory: (\d+)([MG])i \}", manifest)[0]
    return int(amount) * (1024 if unit == "G" else 1)


def peak_mib(process: Process) -> int:
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
    if found is None:
        raise RuntimeError(f"{process.name} exited during the measurement")
    return int(found[1]) // 1024


def load(workload: Workload, process: Process, count: int, seconds: float) -> bool:
    """Prints one row, and returns whether the service stayed within its limit and kept responding."""
    reads, limit = workload.fill(), limit_mib(workload.service)
    before = peak_mib(process)
    with ExitStack() as sockets:
        clients = []
        # The reads start first, because the uploads would otherwise leave them no budget.
        for number in range(count):
            upload = (head(*workload.upload, len(UPLOAD) + 1), UPLOAD)
            client = Client(reads[number % len(reads)]) if number < count // 2 else Client(*upload)
            sockets.enter_context(client.socket)
            clients.append(client)
        deadline = time.monotonic() + seconds
        while (peak := peak_mib(process)) <= limit and time.monotonic() < deadline:
            for client in clients:
                client.send()
            time.sleep(0.01)
        if peak > limit:
            process.kill()
        small = "none"
        with suppress(OSError):
            small = str(request(PORT, "GET", workload.small_path).status)
            peak = peak_mib(process)
        statuses = sorted(Counter(client.status() for client in clients).items())
    responses = ", ".join(f"{status}: {times}" for status, times in statuses)
    print(f"| {workload.service} | {count:,} | {before} MiB | {peak} MiB | {limit} MiB | {small} | {responses} |")
    sys.stdout.flush()
    return peak <= limit and small == "200"


def measure(workload: Workload, count: int, seconds: float, directory: Path) -> bool:
    node, upstreams = Node(workload.service, "measured", PORT), []
    if workload.service == "gateway":
        node.settings = f'[upstreams.replica]\nendpoints = ["http://127.0.0.1:{UPSTREAM_PORT}"]\n'
        upstreams = [Node("replica", "upstream", UPSTREAM_PORT)]
    with running(upstreams, directory), start(node, directory) as process:
        wait_until_ready(node, process, directory)
        return load(workload, process, count, seconds)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench-memory", description=__doc__)
    parser.add_argument("--clients", type=int, default=100, help="the usual number of clients (default: 100)")
    parser.add_argument("--seconds", type=float, default=12, help="duration of each load (default: 12)")
    parser.add_argument("--only", choices=[workload.service for workload in WORKLOADS], help="measure one service")
    arguments = parser.parse_args()
    namespaces.enter_if_available()
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    print("| Service | Clients | Peak before | Peak under load | Limit | Small request | Responses |")
    print("| --- | --- | --- | --- | --- | --- | --- |")
    passed = True
    for workload in WORKLOADS:
        if arguments.only in (None, workload.service):
            for count in (arguments.clients, 10 * arguments.clients):
                with tempfile.TemporaryDirectory() as directory:
                    passed &= measure(workload, count, arguments.seconds, Path(directory))
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
