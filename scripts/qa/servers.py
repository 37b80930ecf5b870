"""Starts single nodes on fixed ports through `qa.launcher`, and sends HTTP requests to them."""

import http.client
import json
import os
import time
import tomllib
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

from qa import SERVICES
from qa.launcher import AnyProcess, Process, find_program, up

TIMEOUT_SECONDS = 60


@dataclass
class Node:
    """One service process. Its data directory is `name`, and its peer port is `port + 1`."""

    service: str
    name: str
    port: int
    settings: str = ""
    """Further lines of the configuration file."""
    flags: Sequence[str] = ()


@dataclass
class Response:
    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


def request(port: int, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Response:
    """Sends `body` unchanged if it is bytes, and as JSON otherwise."""
    headers = dict(headers or {})
    if body is not None and not isinstance(body, bytes):
        body = json.dumps(body).encode()
        headers.setdefault("content-type", "application/json")
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        names = {name.lower(): value for name, value in response.getheaders()}
        return Response(response.status, names, response.read())
    finally:
        connection.close()


def succeed(port: int, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Response:
    response = request(port, method, path, body, headers)
    if response.status >= 300:
        raise RuntimeError(f"{method} {path} returned {response.status}: {response.body!r}")
    return response


def wait_until(what: str, condition: Callable[[], bool], seconds: float = TIMEOUT_SECONDS) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(0.05)


def environment() -> dict[str, str]:
    """The environment of a program under test, without the caller's settings."""
    return {"PATH": os.environ["PATH"]}


@contextmanager
def running(nodes: list[Node], directory: Path) -> Iterator[None]:
    """Starts the nodes, waits until each is ready, and sends SIGKILL at the end."""
    with ExitStack() as stack:
        processes = [stack.enter_context(start(node, directory)) for node in nodes]
        for node, process in zip(nodes, processes, strict=True):
            wait_until_ready(node, process, directory)
        yield


def start(node: Node, directory: Path, wrapper: Sequence[str] = ()) -> Process:
    """`wrapper` is a command that executes the service in its own process, such as `valgrind`."""
    addresses = {"listen": f"127.0.0.1:{node.port}", "peer_listen": f"127.0.0.1:{node.port + 1}"}
    described = {
        # The program of the layer benchmark takes the settings that a gateway gets.
        "service": node.service if node.service in SERVICES else "gateway",
        "program": find_program(node.service),
        "name": node.name,
        "settings": addresses | tomllib.loads(node.settings),
        "flags": list(node.flags),
        "wrapper": list(wrapper),
    }
    (process,) = up([described], directory, wait=False)
    return process


def open_log(name: str, directory: Path) -> BinaryIO:
    """Opens the log of another system's server, beside those of the nodes."""
    (directory / "log").mkdir(exist_ok=True)
    return (directory / "log" / f"{name}.log").open("ab")


def check_running(name: str, process: AnyProcess, directory: Path) -> None:
    """Raises an error with the server's log if it has exited."""
    if process.poll() is not None:
        log = (directory / "log" / f"{name}.log").read_text()
        raise RuntimeError(f"{name} exited with status {process.returncode}:\n{log}")


def wait_until_ready(node: Node, process: AnyProcess, directory: Path, seconds: float = TIMEOUT_SECONDS) -> None:
    def responds() -> bool:
        check_running(node.name, process, directory)
        try:
            return request(node.port, "GET", "/readyz").status == 200
        except OSError:
            return False

    wait_until(f"{node.name} is ready", responds, seconds)
