"""The reference of limits. `limits.toml` names the constants; their values come from the source."""

import tomllib
from pathlib import Path

from qa import ROOT, rust_source
from qa.reference import markdown

INTRODUCTION = """
These limits are compiled into the programs. [Configuration](configuration.md) has those that a setting can change. The
[SQS page](../protocols/sqs.md) lists the limits of that protocol.
"""
OPEN_FILES_INTRODUCTION = """
## Open files

A service raises its soft limit of open files to the hard limit. It reserves half of that limit, but at most
{reserved:,} descriptors, for its files and for connections to other nodes. All client listeners together may use the
rest. If the rest is less than `limits.max_connections`, the service logs a warning and accepts fewer connections.
Raise the hard limit to avoid that.

If descriptors run out nevertheless, new connections wait, so that storage can still open its files. The connections in
the first row wait first.

"""
DESCRIPTORS = "crates/client/src/descriptors.rs"
PRIORITIES = {
    "External": "To webhooks and health check targets",
    "Client": "From clients",
    "Service": "To upstreams and other services, and for forwarded requests",
    "Peer": "Between peers",
}
SCALES = {
    "bytes": [(1 << 20, "MiB"), (1 << 10, "KiB"), (1, "bytes")],
    "seconds": [(86_400, "days"), (1, "seconds")],
    "ms": [(86_400_000, "days"), (3_600_000, "hours"), (1_000, "seconds")],
    "count": [(1, "")],
}


def format_value(value: int, unit: str) -> str:
    for size, name in SCALES[unit]:
        if value % size == 0 and (value > size or not name.endswith("s")):
            return f"{value // size:,} {name}".strip()
    return f"{value:,} {unit}"


def open_files() -> str:
    """Describes the descriptor budget, whose ceilings are a number of equal steps below the limit."""
    path = ROOT / DESCRIPTORS
    source = rust_source.production_code(path)
    max_step = rust_source.constant(path, "MAX_STEP")
    steps_in_limit = int(rust_source.single(r"limit\(\) / (\d+)", source, path))
    reserved_steps = int(rust_source.single(r"steps_below_limit\((\d+)\)", source, path))
    rows = []
    for variant, connections in PRIORITIES.items():
        steps = int(rust_source.single(rf"Self::{variant} => (\d+),", source, path))
        rows.append((connections, f"{steps * max_step:,}", f"{100 * steps / steps_in_limit:g}% of the limit"))
    low_limit = steps_in_limit * max_step
    columns = ("New connections", "Descriptors that they leave free", f"With a limit below {low_limit:,}")
    return OPEN_FILES_INTRODUCTION.format(reserved=reserved_steps * max_step) + markdown.table(columns, rows)


def page() -> str:
    listed = tomllib.loads((Path(__file__).parent / "limits.toml").read_text(encoding="utf-8"))
    text = markdown.header("Limits", "the source", INTRODUCTION)
    for heading, files in listed.items():
        rows = [
            (description, format_value(rust_source.constant(ROOT / path, name), unit))
            for path, constants in files.items()
            for name, (unit, description) in constants.items()
        ]
        text += f"\n## {heading}\n\n" + markdown.table(("Limit", "Maximum"), rows)
    return text + open_files()
