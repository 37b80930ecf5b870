"""Measures the request rate and CPU time of the hot paths at several sampling ratios and both levels of detail."""

import argparse
import os
import re
import sys
import tempfile
import threading
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from statistics import median

from qa.servers import Node, start, succeed, wait_until_ready
from qa.wrk import Load, cpu_seconds, nginx

PORT = 21200
UPSTREAM_PORT = 21210
SAMPLING = {
    "off": "",
    "1%": "telemetry.sample_ratio = 0.01\n",
    "100%": "telemetry.sample_ratio = 1.0\n",
    "compact": 'telemetry.sample_ratio = 1.0\ntelemetry.detail = "compact"\n',
}
"""The settings of each mode. `compact` traces every request at the compact level of detail."""


@dataclass
class Workload:
    service: str
    method: str
    path: str
    create: str | None = None
    """A resource to create with `PUT` before the run."""
    settings: str = ""


WORKLOADS = {
    "publish": Workload("broker", "POST", "/v1/topics/bench/messages", create="/v1/topics/bench"),
    "put": Workload("coordinator", "PUT", "/v1/kv/bench"),
    "read": Workload("replica", "GET", "/v1/kv/bench", create="/v1/kv/bench"),
    "proxy": Workload(
        "gateway",
        "GET",
        "/broker/v1/topics",
        settings=f'upstreams.broker.endpoints = ["http://127.0.0.1:{UPSTREAM_PORT}"]\n',
    ),
}


@dataclass
class Sample:
    rate: float
    cpu_microseconds: float
    dropped_share: float
    """The share of spans that the service dropped. Dropping makes a run look faster."""


class Collector(BaseHTTPRequestHandler):
    """An OTLP/HTTP endpoint that discards what it receives."""

    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


class QuietServer(ThreadingHTTPServer):
    def handle_error(self, request: object, client_address: object) -> None:
        """Every run ends with SIGKILL, which resets the exporter's connection."""


def dropped_share(port: int) -> float:
    metrics = succeed(port, "GET", "/metrics").body.decode()
    dropped, exported = (
        sum(map(float, re.findall(rf"^telemetry_spans_{name}_total\S* (\S+)", metrics, re.MULTILINE)))
        for name in ("dropped", "exported")
    )
    return dropped / max(dropped + exported, 1)


@dataclass
class Server:
    workload: Workload
    port: int
    pid: int
    directory: Path

    def measure(self, seconds: int) -> Sample:
        load = Load(self.workload.method, f"http://127.0.0.1:{self.port}{self.workload.path}")
        before = sum(cpu_seconds(self.pid))
        requests, rate = load.run(seconds, self.directory)
        return Sample(rate, (sum(cpu_seconds(self.pid)) - before) * 1e6 / requests, dropped_share(self.port))


@contextmanager
def serving(workload: Workload, search_path: str, telemetry: str, port: int) -> Iterator[Server]:
    """Starts the workload's service from `search_path`, and warms it up."""
    node = Node(workload.service, "node", port, workload.settings + telemetry)
    os.environ["PATH"] = search_path
    with tempfile.TemporaryDirectory() as directory, start(node, Path(directory)) as process:
        wait_until_ready(node, process, Path(directory))
        if workload.create:
            succeed(port, "PUT", workload.create, {})
        server = Server(workload, port, process.pid, Path(directory))
        server.measure(1)
        yield server


def cpu_ratios(reference: Server, candidate: Server, runs: int, seconds: int) -> list[float]:
    """Loads both servers at the same time, so that changes in the machine's speed affect both alike."""
    with ThreadPoolExecutor(2) as pool:
        pairs = [list(pool.map(lambda server: server.measure(seconds), (reference, candidate))) for _ in range(runs)]
    return [second.cpu_microseconds / first.cpu_microseconds for first, second in pairs]


def report(samples: dict[tuple[str, str, str], list[Sample]]) -> None:
    """Prints medians. Ratios compare with the workload's first row."""
    print("| Workload | Sampling | Build | Requests/s | Ratio | CPU per request | Spans dropped |")
    print("| --- | --- | --- | --- | --- | --- | --- |")
    references: dict[str, float] = {}
    for (workload, sampling, build), runs in samples.items():
        rate = median(run.rate for run in runs)
        ratio = rate / references.setdefault(workload, rate)
        cpu, dropped = median(run.cpu_microseconds for run in runs), median(run.dropped_share for run in runs)
        print(f"| {workload} | {sampling} | {build} | {rate:,.0f} | {ratio:.2f} | {cpu:.1f} µs | {dropped:.0%} |")


def compare_in_turn(arguments: argparse.Namespace, paths: dict[str, str], settings: dict[str, str]) -> None:
    samples: dict[tuple[str, str, str], list[Sample]] = defaultdict(list)
    cases = [(name, mode, build) for name in arguments.only for mode in arguments.sampling for build in paths]
    if arguments.baseline:
        # A baseline that does not know the setting would fail to start.
        cases = [case for case in cases if case[1:] != ("compact", "baseline")]
    # The cases alternate, so that a slow change in the machine's speed affects all of them.
    for name, mode, build in cases * arguments.runs:
        with serving(WORKLOADS[name], paths[build], settings[mode], PORT) as server:
            samples[name, mode, build].append(server.measure(arguments.seconds))
    report(samples)


def compare_paired(arguments: argparse.Namespace, paths: dict[str, str], settings: dict[str, str]) -> None:
    print("| Workload | Sampling | CPU per request, relative | Range |")
    print("| --- | --- | --- | --- |")
    for name in arguments.only:
        for mode in arguments.sampling:
            with (
                serving(WORKLOADS[name], paths.get("baseline", paths["current"]), "", PORT) as reference,
                serving(WORKLOADS[name], paths["current"], settings[mode], PORT + 2) as candidate,
            ):
                ratios = cpu_ratios(reference, candidate, arguments.runs, arguments.seconds)
            print(f"| {name} | {mode} | {median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f} |", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench-tracing", description=__doc__)
    parser.add_argument("--baseline", type=Path, help="directory with the programs of a build to compare with")
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), help="workloads to run")
    parser.add_argument(
        "--sampling",
        nargs="+",
        choices=SAMPLING,
        default=list(SAMPLING),
        metavar="MODE",
        help="off, 1%%, 100%%, or compact: every request at the compact level of detail",
    )
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=3, help="duration of each run")
    parser.add_argument(
        "--paired",
        action="store_true",
        help="compare CPU per request with an untraced server that runs at the same time",
    )
    arguments = parser.parse_args()
    paths = {"current": os.environ["PATH"]}
    if arguments.baseline:
        if not (arguments.baseline / "quartet-broker").is_file():
            parser.error(f"{arguments.baseline} does not contain quartet-broker")
        paths = {"baseline": f"{arguments.baseline.resolve()}:{paths['current']}", **paths}

    collector = QuietServer(("127.0.0.1", 0), Collector)
    threading.Thread(target=collector.serve_forever, daemon=True).start()
    endpoint = f'telemetry.otlp_endpoint = "http://127.0.0.1:{collector.server_port}"\n'
    settings = {mode: endpoint + lines if lines else "" for mode, lines in SAMPLING.items()}
    with nginx(UPSTREAM_PORT):
        (compare_paired if arguments.paired else compare_in_turn)(arguments, paths, settings)
    return 0


if __name__ == "__main__":
    sys.exit(main())
