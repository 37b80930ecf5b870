"""Opens a fixture: data that a release wrote, with the responses that the release gave for it."""

from __future__ import annotations

import base64
import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from qa.servers import Node, environment, request, running, succeed, wait_until

# Response headers that describe stored data.
STORED_HEADERS = ("content-type", "etag", "stream-next-offset", "stream-closed")


@dataclass
class Read:
    port: int
    method: str
    path: str
    body: Any = None
    expected: Any = None


@dataclass
class Fixture:
    """The contents of `NAME.json`. The data is beside it in `NAME.tar.gz`."""

    nodes: list[Node]
    reads: list[Read]
    restore: list[str] = field(default_factory=list)
    """The command that turns a backup into a data directory."""
    write: Read | None = None
    """A write that must succeed after the reads."""

    @staticmethod
    def load(path: Path) -> Fixture:
        stored = json.loads(path.read_text(encoding="utf-8"))
        return Fixture(
            [Node(**node) for node in stored["nodes"]],
            [Read(**read) for read in stored["reads"]],
            stored["restore"],
            stored["write"] and Read(**stored["write"]),
        )


@contextmanager
def opened(fixture: Fixture, archive: Path) -> Iterator[None]:
    """Runs the fixture's nodes on a copy of its data."""
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["tar", "--no-same-owner", "-xzf", archive, "-C", directory], check=True)
        if fixture.restore:
            subprocess.run(fixture.restore, cwd=directory, env=environment(), check=True, capture_output=True)
        with running(fixture.nodes, Path(directory)):
            yield


def observe(read: Read) -> dict[str, Any]:
    """Sends a read. A node that has just started may be unavailable at first."""
    responses = []

    def is_served() -> bool:
        responses.append(request(read.port, read.method, read.path, read.body))
        return responses[-1].status != 503

    wait_until(f"{read.path} is available", is_served)
    response = responses[-1]
    headers = {name: response.headers[name] for name in STORED_HEADERS if name in response.headers}
    is_json = headers.get("content-type") == "application/json"
    body = response.json() if is_json else base64.b64encode(response.body).decode()
    return {"status": response.status, "headers": headers, "body": body}


def differences(expected: Any, actual: Any, where: str) -> Iterator[str]:
    """Compares two JSON values. `actual` may have additional fields, but no additional items."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key, value in expected.items():
            if key in actual:
                yield from differences(value, actual[key], f"{where}.{key}")
            else:
                yield f"{where}.{key} is missing"
    elif isinstance(expected, list) and isinstance(actual, list):
        if len(actual) != len(expected):
            yield f"{where} has {len(actual)} items, expected {len(expected)}"
        else:
            for index, pair in enumerate(zip(expected, actual, strict=True)):
                yield from differences(*pair, f"{where}[{index}]")
    elif actual != expected:
        yield f"{where} is {actual!r}, expected {expected!r}"


def check(manifest: Path) -> list[str]:
    fixture = Fixture.load(manifest)
    failures: list[str] = []
    with opened(fixture, manifest.with_suffix(".tar.gz")):
        for read in fixture.reads:
            failures += differences(read.expected, observe(read), f"{read.method} {read.path}: ")
        if write := fixture.write:
            succeed(write.port, write.method, write.path, write.body)
    return failures
