"""Measures what each of our layers adds to a minimal hyper server and proxy."""

import argparse
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median

from qa.instructions.callgrind import parse
from qa.instructions.lockstep import Request
from qa.instructions.measure import COUNTED_REQUESTS, measure
from qa.instructions.paths import PATHS, VALUE, HotPath
from qa.servers import Node, start, wait_until_ready
from qa.wrk import Load, cpu_seconds, nginx

PORT = int(os.environ.get("QUARTET_BENCH_PORT", "23290"))
UPSTREAM_PORT = PORT + 2
PATH = "/bench/small"
RUNS = 5
# `quartet-layers` serves the steps without the chassis on this address.
BARE_HOST = "127.0.0.2"


@dataclass
class Step:
    title: str
    path: HotPath


def server(layer: str) -> HotPath:
    return HotPath(
        "layers",
        lambda _: Request("POST", PATH, VALUE),
        lambda response: len(response.body) == len(VALUE),
        settings=f'layer = "{layer}"\n',
        host="127.0.0.1" if layer in ("chassis", "router") else BARE_HOST,
    )


def proxy(layer: str) -> HotPath:
    return replace(
        server(layer), request=PATHS["gateway"].request, route=lambda port, _: f'upstream = "127.0.0.1:{port}"\n'
    )


STEPS = [
    Step("Server: hyper", server("hyper")),
    Step("+ trace context and metrics", server("telemetry")),
    Step("+ listener and middleware", server("chassis")),
    Step("+ axum's router", server("router")),
    Step("Proxy: hyper", proxy("hyper")),
    Step("+ forwarding headers", proxy("headers")),
    Step("+ timeout, balancer, breaker and retry budget", proxy("policies")),
    Step("+ trace context and metrics", proxy("telemetry")),
    Step("+ listener and middleware", proxy("chassis")),
    Step("+ routes, validation, retries and pool: the gateway", PATHS["gateway"]),
]


def on_core(choose_last: bool) -> list[str]:
    cores = os.sched_getaffinity(0)
    return ["taskset", "--cpu-list", str(max(cores) if choose_last else min(cores))]


@contextmanager
def serving(path: HotPath) -> Iterator[tuple[int, Path]]:
    """Yields the process ID and the directory of the server."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        node = Node(path.service, "node", PORT, path.all_settings(UPSTREAM_PORT, directory))
        with start(node, directory, on_core(choose_last=True)) as process:
            wait_until_ready(node, process, directory)
            yield process.pid, directory


def instructions(path: HotPath) -> int:
    with tempfile.TemporaryDirectory() as directory:
        lines = measure(path, Path(directory), simulate_cache=False).read_text().splitlines()
    return round(parse(lines, "Ir").total / COUNTED_REQUESTS)


def microseconds(path: HotPath, seconds: int, connections: int) -> tuple[float, float]:
    """Returns the CPU time per request in user space and in total. The server has one core to itself."""
    url = f"http://{path.host}:{PORT}{PATH}"
    load = Load("GET" if path.route else "POST", url, connections, on_core(choose_last=False))
    with serving(path) as (pid, directory):
        before = cpu_seconds(pid)
        requests, _ = load.run(seconds, directory)
        user, kernel = (1e6 * (now - then) / requests for now, then in zip(cpu_seconds(pid), before, strict=True))
    return user, user + kernel


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench-http", description=__doc__)
    parser.add_argument("seconds", type=int, nargs="?", default=2, help="the duration of one run")
    parser.add_argument("connections", type=int, nargs="?", default=64)
    arguments = parser.parse_args()
    with nginx(UPSTREAM_PORT, on_core(choose_last=False)):
        # The steps alternate, so that a slow change in the machine's speed affects all of them.
        runs = [
            [microseconds(step.path, arguments.seconds, arguments.connections) for step in STEPS] for _ in range(RUNS)
        ]
    print("| Layer | Instructions | In user space | CPU time |\n| --- | --- | --- | --- |")
    for step, samples in zip(STEPS, zip(*runs, strict=True), strict=True):
        user, total = (median(values) for values in zip(*samples, strict=True))
        print(f"| {step.title} | {instructions(step.path):,} | {user:.1f} µs | {total:.1f} µs |", flush=True)


if __name__ == "__main__":
    main()
