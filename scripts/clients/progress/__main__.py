"""Measures whether real clients keep working while one of three nodes is slow, partitioned or restarted.

Exits with status 1 if a measurement misses its target or cannot be completed.
"""

import argparse
import dataclasses
import json
import math
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from qa import namespaces

from .case import RESULT_FILE, Options, Result
from .rows import ROWS, SERVICES, Row


def positive(kind: type[float], text: str) -> float:
    try:
        value = kind(text)
    except ValueError:
        value = math.nan
    if not 0 < value < math.inf:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive {'integer' if kind is int else 'number'}")
    return value


def parse_arguments() -> argparse.Namespace:
    rows = (f"  {name:10} {row.situation}\n{'':13}target: {row.target}" for name, row in ROWS.items())
    parser = argparse.ArgumentParser(
        prog="scripts/bench suite progress",
        description=__doc__,
        epilog="rows:\n" + "\n".join(rows),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("rows", nargs="*", metavar="ROW", help="measure these rows in this order (default: all)")
    parser.add_argument("--service", action="append", choices=SERVICES, help="measure only this service; repeatable")
    parser.add_argument("--jobs", type=partial(positive, int), metavar="N", help="services to measure at the same time")
    parser.add_argument("--logs", type=Path, metavar="DIRECTORY", help="keep the logs of the nodes there")
    for option in dataclasses.fields(Options):
        parse: Callable[[str], float] = partial(positive, int if option.type is int else float)
        text = f"{option.metadata['help']} (default: %(default)s)"
        flag = "--" + option.name.replace("_", "-")
        parser.add_argument(flag, type=parse, default=option.default, metavar="N", help=text)
    arguments = parser.parse_intermixed_args()
    for name in arguments.rows:
        if name not in ROWS:
            parser.error(f"unknown row {name!r}; use any of: {', '.join(ROWS)}")
    arguments.rows = [name for name in arguments.rows or ROWS if selected_services(ROWS[name], arguments)]
    if not arguments.rows:
        parser.error("none of these rows applies to the selected services")
    return arguments


def selected_services(row: Row, arguments: argparse.Namespace) -> list[str]:
    return [service for service in row.services if service in (arguments.service or SERVICES)]


def await_result(process: subprocess.Popen[bytes], directory: Path, timeout_seconds: float) -> Result:
    try:
        status = process.wait(timeout_seconds)
    except subprocess.TimeoutExpired:
        process.kill()
        return Result(f"no result after {timeout_seconds:.0f} s", meets_target=False)
    if status != 0:
        return Result(f"no result: the measurement exited with status {status}", meets_target=False)
    return Result(**json.loads((directory / RESULT_FILE).read_text()))


def measure(name: str, arguments: argparse.Namespace, service: str) -> Result:
    """Runs one case in namespaces of its own, so that the kernel stops its nodes and clients however it ends."""
    options = {option.name: getattr(arguments, option.name) for option in dataclasses.fields(Options)}
    timeout_seconds = arguments.timeout_seconds + (arguments.latency_seconds if name == "latency" else 0)
    environment = {key: value for key, value in os.environ.items() if not key.lower().endswith("_proxy")}
    started = time.monotonic()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as path, tempfile.TemporaryFile("w+") as output:
        directory = Path(path)
        worker = [sys.executable, "-u", "-m", "clients.progress.worker", name, service, path, json.dumps(options)]
        command = [*namespaces.UNSHARE, *worker]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output, env=environment) as process:
            result = await_result(process, directory, timeout_seconds)
        if arguments.logs:
            for logs in directory.glob("*/log"):
                shutil.copytree(logs, arguments.logs / f"{name}-{service}" / logs.parent.name, dirs_exist_ok=True)
        output.seek(0)
        heading = f"== {name}, {service} ({time.monotonic() - started:.0f} s)"
        print(f"{heading}\n{output.read()}{result}\n", flush=True)
    return result


def main() -> int:
    arguments = parse_arguments()
    if not namespaces.available():
        sys.exit("error: cannot create user and network namespaces; allow them, or run the benchmark as root")
    # After a KeyboardInterrupt, the thread pool would wait for the running cases.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    table = ["| Situation | Target | Service | Result |", "| --- | --- | --- | --- |"]
    has_missed = False
    for name in arguments.rows:
        row = ROWS[name]
        services = selected_services(row, arguments)
        with ThreadPoolExecutor(arguments.jobs or (1 if row.needs_whole_machine else len(services))) as pool:
            results = list(pool.map(partial(measure, name, arguments), services))
        for service, result in zip(services, results, strict=True):
            table.append(f"| {row.situation} | {row.target} | {service} | {result} |")
            has_missed |= not result.meets_target
    print("\n".join(table))
    return 1 if has_missed else 0


if __name__ == "__main__":
    sys.exit(main())
