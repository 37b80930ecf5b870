"""Checks that an implementation crate has no public item besides those of the latest release.

A new item passes if it is hidden and marked as internal. CONTRIBUTING.md states the rule.
Usage, from `scripts`: python3 -m qa.released_items [--record CHECKOUT]
"""

import argparse
import sys
import textwrap
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from qa import ROOT
from qa.libraries import is_internal_crate, libraries
from qa.public_names import MARKER, public_names
from qa.rust_items import read_library

RECORD = Path(__file__).with_suffix(".toml")
RECORD_HEADER = """\
# The public items of the implementation crates in the latest release, by crate and by module or type.
# `scripts/check-dependencies --record CHECKOUT` writes this file. Do not edit it.
"""
GROWING_CRATES = ("api", "client", "resilience", "telemetry")
ADVICE = f"""\
Only these crates may gain public items: {", ".join(GROWING_CRATES)}. In another crate, use pub(crate), export the
item from `#[doc(hidden)] pub mod internal`, or add #[doc(hidden)] and the doc comment "{MARKER}"\
"""


def implementation_crates(workspace: Path) -> dict[str, Path]:
    return {name: crate for name, crate in libraries(workspace).items() if name not in GROWING_CRATES}


def record(workspace: Path) -> str:
    lines = [RECORD_HEADER.rstrip()]
    for name, crate in implementation_crates(workspace).items():
        if is_internal_crate(crate):
            continue
        members = defaultdict(list)
        for path in sorted(public_names(read_library(crate))):
            owner, _, member = path.rpartition("::")
            members[owner].append(member)
        lines += ["", f"[{name}]"]
        for owner, names in sorted(members.items()):
            text = " ".join(names)
            line = f'"{owner}" = "{text}"'
            lines.append(line if len(line) <= 120 else f'"{owner}" = """\n{textwrap.fill(text, 120)}\n"""')
    return "\n".join(lines) + "\n"


def violations(workspace: Path, recorded: str) -> Iterator[str]:
    released_crates = tomllib.loads(recorded)
    for name, crate in implementation_crates(workspace).items():
        if is_internal_crate(crate):
            if name in released_crates:
                yield f"{name}: a release made this crate public, so its docs cannot declare it internal"
            continue
        released = {
            f"{owner}::{member}".removeprefix("::")
            for owner, members in released_crates.get(name, {}).items()
            for member in members.split()
        }
        names = public_names(read_library(crate))
        new = names.keys() - released
        for path in sorted(new):
            # The report of a new module or type covers its members.
            if path.rpartition("::")[0] not in new:
                item = names[path]
                yield f"{item.file.relative_to(workspace)}:{item.line}: `{name}::{path}` is a new public item"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", type=Path, metavar="CHECKOUT", help="record the items of this release")
    checkout = parser.parse_args().record
    if checkout:
        if not libraries(checkout):
            parser.error(f"{checkout} is not a checkout of Quartet")
        RECORD.write_text(record(checkout))
        return 0
    errors = list(violations(ROOT, RECORD.read_text()))
    for error in errors:
        print(f"error: {error}", file=sys.stderr)
    if errors:
        print(ADVICE, file=sys.stderr)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
