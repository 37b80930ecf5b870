"""Starts a service under Callgrind and counts while it serves a fixed sequence of requests."""

import os
import socket
from contextlib import ExitStack
from pathlib import Path
from random import Random

from qa.servers import Node, start, succeed, wait_until_ready

from .callgrind import Callgrind
from .lockstep import CONNECTIONS, Client, Upstream
from .paths import VALUE, HotPath

WARM_UP_WAVES = 8
COUNTED_WAVES = 64
COUNTED_REQUESTS = COUNTED_WAVES * CONNECTIONS


def measure(path: HotPath, directory: Path, simulate_cache: bool) -> Path:
    """Returns a Callgrind file in `directory` with the cost of `COUNTED_REQUESTS` requests."""
    callgrind = Callgrind(directory, simulate_cache)
    with ExitStack() as resources:
        upstream = Upstream(VALUE, resources) if path.route else None
        settings = path.all_settings(upstream.port if upstream else 0, directory)
        node = Node(path.service, path.service, free_port_pair(), settings)
        process = resources.enter_context(start(node, directory, [*on_one_core(), *callgrind.launcher()]))
        wait_until_ready(node, process, directory)
        if path.create:
            succeed(node.port, "PUT", path.create, {})
        client = Client((path.host, node.port), process.pid, upstream, resources)
        random = Random(0)
        # Valgrind translates the code again after this call. The warm-up absorbs that delay, during which timers fire.
        callgrind.instrument()
        send_waves(client, path, random, WARM_UP_WAVES)
        callgrind.zero()
        send_waves(client, path, random, COUNTED_WAVES)
        return callgrind.dump()


def send_waves(client: Client, path: HotPath, random: Random, waves: int) -> None:
    for _ in range(waves):
        requests = [path.request(random) for _ in range(CONNECTIONS)]
        for request, response in zip(requests, client.wave(requests), strict=True):
            if not 200 <= response.status < 300 or not path.succeeded(response):
                raise RuntimeError(f"{request.method} {request.path} returned {response.status}: {response.body!r}")


def on_one_core() -> list[str]:
    """A launcher that makes the number of threads and their order independent of the machine.

    Valgrind runs one thread at a time anyway. Under the batch policy, a thread that is woken does not preempt the
    thread that woke it.
    """
    return ["taskset", "--cpu-list", str(max(os.sched_getaffinity(0))), "chrt", "--batch", "0"]


def free_port_pair() -> int:
    """Returns a port that is free, as is the next one."""
    while True:
        with socket.create_server(("127.0.0.1", 0)) as first:
            port: int = first.getsockname()[1]
            try:
                socket.create_server(("127.0.0.1", port + 1)).close()
            except OSError, OverflowError:
                continue
            return port
