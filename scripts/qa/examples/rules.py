"""Checks that the manual stays a manual for users. CONTRIBUTING.md states the rules."""

import os
import re
from pathlib import Path

PREVIEW = re.compile(r"0\.1\.0[\s-]+preview|\bthe\s+preview\b(?!\s+of\b)", re.IGNORECASE)
TEST_SCRIPT = re.compile(r"scripts/(?:test|check|chaos|mutants|fuzz|explore)\b[\w-]*|\.ci/run|cargo test (?:-p|--test)")
MISSED_TARGET = re.compile(r"\*\*missed\*\*|\| Targets? \|")

INDEX = "docs/README.md"
UPGRADES = "docs/operations/upgrades.md"
BENCHMARKS = "docs/benchmarks.md"
# These pages describe the code or a method of measurement, so they may name test scripts.
FOR_CONTRIBUTORS = ("docs/design/", "docs/concepts/architecture.md", BENCHMARKS)


def violations(path: Path, root: Path) -> list[str]:
    """Checks a page of the repository in `root`. Only the README and the pages in `docs` have rules."""
    name = os.path.relpath(path, root)
    if name != "README.md" and not name.startswith("docs/"):
        return []
    text = path.read_text(encoding="utf-8")
    failures = []

    sections = re.split(r"^## ", text, flags=re.MULTILINE)
    sections_with_preview = sum(1 for section in sections if PREVIEW.search(section))
    if sections_with_preview > (1 if name == UPGRADES else 0):
        failures.append(f"only one section of {UPGRADES} may mention the 0.1.0 preview")

    if name.startswith("docs/") and not name.startswith(FOR_CONTRIBUTORS):
        visible = re.sub(r"<!--.*?-->", "", text)
        for script in TEST_SCRIPT.findall(visible):
            failures.append(f"the page cites `{script}`; describe tests in TESTING.md instead")

    if name == BENCHMARKS and MISSED_TARGET.search(text):
        failures.append("the page states targets; give only the figures and the method")

    if name.startswith("docs/") and name != INDEX:
        link = f"]({name.removeprefix('docs/')}"
        if link not in (root / INDEX).read_text(encoding="utf-8"):
            failures.append(f"{INDEX} has no link to this page")

    return [f"{path}: {failure}" for failure in failures]
