"""Finds the library crates of a workspace, and tells which of them are internal."""

import re
import tomllib
from pathlib import Path

# The broker's crates in release 0.3.0 have the second wording. .ci/semver.sh has the same pattern.
INTERNAL_CRATE = re.compile(r"^//! This crate is internal to (Quartet|the broker)", re.MULTILINE)


def libraries(workspace: Path) -> dict[str, Path]:
    """Maps the package name of each library to its directory."""
    found = {}
    for pattern in ("crates/*", "services/*", "services/*/*"):
        for root_module in workspace.glob(f"{pattern}/src/lib.rs"):
            crate = root_module.parents[1]
            manifest = tomllib.loads((crate / "Cargo.toml").read_text())
            found[manifest["package"]["name"]] = crate
    return dict(sorted(found.items()))


def is_internal_crate(crate: Path) -> bool:
    """Returns true if the crate's docs say that any release may change its items."""
    return bool(INTERNAL_CRATE.search((crate / "src/lib.rs").read_text()))
