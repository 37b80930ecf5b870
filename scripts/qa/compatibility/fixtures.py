"""Opens a fixture: data that a release wrote, with the responses that the release gave for it."""

import json
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from qa.compatibility.reads import Read, observe
from qa.servers import TIMEOUT_SECONDS, Node, environment, running


@dataclass
class Fixture:
    """The contents of `NAME.json`. The data is beside it in `NAME.tar.gz`."""

    nodes: list[Node]
    reads: list[Read]
    restore: list[str] = field(default_factory=list)
    """The command that turns a backup into a data directory."""
    write: Read | None = None
    """A write that must succeed after the reads."""
    is_incomplete: bool = False
    """The backup lacks data, so its restore must fail unless the operator accepts that."""

    @staticmethod
    def load(path: Path) -> Fixture:
        stored = json.loads(path.read_text(encoding="utf-8"))
        return Fixture(
            [Node(**node) for node in stored["nodes"]],
            [Read(**read) for read in stored["reads"]],
            stored["restore"],
            stored["write"] and Read(**stored["write"]),
            stored.get("is_incomplete", False),
        )


def restore_command(fixture: Fixture) -> list[str]:
    """A restored broker must not be suspended, unless it was when its responses were recorded."""
    is_broker = any(node.service == "broker" for node in fixture.nodes)
    if not is_broker or "--suspend" in fixture.restore:
        return fixture.restore
    separator = ["--"] if fixture.restore[0] == "quartet-backup" else []
    return [*fixture.restore, *separator, "--suspend=none"]


def restore(fixture: Fixture, directory: Path) -> None:
    run = partial(subprocess.run, cwd=directory, env=environment(), capture_output=True, text=True)
    program, subcommand, *flags = restore_command(fixture)
    if fixture.is_incomplete:
        rejected = run([program, subcommand, *flags])
        if rejected.returncode == 0 or "--allow-incomplete" not in rejected.stderr:
            raise RuntimeError(f"{program} did not ask to accept the incomplete backup")
        flags.insert(0, "--allow-incomplete")
    result = run([program, subcommand, *flags])
    if result.returncode != 0:
        raise RuntimeError(f"{program} {subcommand} exited with status {result.returncode}:\n{result.stderr}")


@contextmanager
def opened(fixture: Fixture, archive: Path) -> Iterator[None]:
    """Runs the fixture's nodes on a copy of its data."""
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["tar", "--no-same-owner", "-xzf", archive, "-C", directory], check=True)
        if fixture.restore:
            restore(fixture, Path(directory))
        with running(fixture.nodes, Path(directory)):
            yield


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


def compare(read: Read) -> list[str]:
    """Repeats a read while only `pinned_bytes` differs. That field counts the log entries that a new leader appends."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        found = list(differences(read.expected, observe(read), f"{read}: "))
        may_settle = found and all(".pinned_bytes is " in difference for difference in found)
        if not may_settle or time.monotonic() > deadline:
            return found
        time.sleep(0.05)


def check(manifest: Path) -> list[str]:
    fixture = Fixture.load(manifest)
    failures: list[str] = []
    with opened(fixture, manifest.with_suffix(".tar.gz")):
        for read in fixture.reads:
            failures += compare(read)
        if write := fixture.write:
            result = observe(write)
            if result.get("status", 0) >= 300:
                failures.append(f"{write} failed: {result}")
    return failures
