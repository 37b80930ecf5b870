"""The reference of limits. `limits.toml` names the constants; their values come from the source."""

import tomllib
from pathlib import Path

from qa import ROOT, rust_source
from qa.reference import markdown

INTRODUCTION = """
These limits are compiled into the programs. [Configuration](configuration.md) has those that a setting can change. The
[SQS guide](../guides/broker/sqs.md) lists the limits of that protocol.
"""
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
    return text
