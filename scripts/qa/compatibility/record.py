"""Records the documented names and the fixtures of a release. A recorded fixture never changes."""

import json
import os
import subprocess
import tempfile
import uuid
from dataclasses import asdict
from pathlib import Path
from typing import Any

from qa.compatibility import surface, workloads
from qa.compatibility.fixtures import Fixture, opened
from qa.compatibility.reads import REJECTIONS, observe
from qa.compatibility.workloads.common import Workload

# Fields that describe the running process or the present time, not the stored data.
VOLATILE = {"header", "oldest_age_seconds", "oldest_unacked_seconds", "placement", "position", "remaining_seconds"}


def names(destination: Path, checkout: Path) -> None:
    destination.write_text("\n".join(sorted(surface.current(checkout))) + "\n", encoding="utf-8")


def release(destination: Path) -> None:
    hide_boot_id()
    destination.mkdir()
    for workload in workloads.ALL:
        run(workload, destination)


def unreleased(destinations: dict[str, Path]) -> None:
    """`destinations` has the directory of each service whose fixtures are recorded."""
    hide_boot_id()
    for service, destination in destinations.items():
        destination.mkdir(exist_ok=True)
        for workload in workloads.UNRELEASED[service]:
            run(workload, destination)


def run(workload: Workload, destination: Path) -> None:
    with tempfile.TemporaryDirectory() as directory:
        for name, (fixture, files) in workload(Path(directory)):
            archive = destination / f"{name}.tar.gz"
            pack(Path(directory), files, archive)
            save(fixture, archive, destination / f"{name}.json")


def hide_boot_id() -> None:
    """Makes the clock files name a boot that no machine has, so that a fixture opens alike everywhere."""
    if os.getpid() != 1:
        raise RuntimeError("recording a release needs user namespaces, which this system does not allow")
    with tempfile.NamedTemporaryFile("w") as boot_id:
        print(uuid.uuid4(), file=boot_id, flush=True)
        subprocess.run(["mount", "--bind", boot_id.name, "/proc/sys/kernel/random/boot_id"], check=True)


def pack(directory: Path, files: list[str], archive: Path) -> None:
    # WAL segments are preallocated and consist almost entirely of zeros, which a sparse file omits.
    with tempfile.TemporaryDirectory() as copy:
        subprocess.run(["cp", "-a", "--sparse=always", *files, copy], cwd=directory, check=True)
        options = ["--sparse", "--numeric-owner", "--sort=name"]
        subprocess.run(["tar", *options, "-czf", archive, "-C", copy, *files], check=True)


def save(fixture: Fixture, archive: Path, manifest: Path) -> None:
    with opened(fixture, archive):
        for read in fixture.reads:
            read.expected = without_fields(observe(read), VOLATILE.union(read.volatile))
            status = read.expected.get("status", 0)
            if status >= 300 and status not in REJECTIONS:
                raise RuntimeError(f"{read} failed: {read.expected}")
    if fixture.restore:
        # Each restore generates a cluster ID and the next offsets, which the backup does not contain.
        with opened(fixture, archive):
            for read in fixture.reads:
                read.expected = common_fields(read.expected, observe(read))
    manifest.write_text(json.dumps(asdict(fixture), separators=(",", ":")) + "\n", encoding="utf-8")


def without_fields(value: Any, names: set[str]) -> Any:
    if isinstance(value, list):
        return [without_fields(item, names) for item in value]
    if isinstance(value, dict):
        return {key: without_fields(item, names) for key, item in value.items() if key not in names}
    return value


def common_fields(first: Any, second: Any) -> Any:
    """Returns `first` without the scalar fields that have another value in `second`."""
    if isinstance(first, list):
        return [common_fields(*pair) for pair in zip(first, second, strict=True)]
    if isinstance(first, dict):
        kept = (key for key, item in first.items() if isinstance(item, list | dict) or item == second[key])
        return {key: common_fields(first[key], second[key]) for key in kept}
    return first
