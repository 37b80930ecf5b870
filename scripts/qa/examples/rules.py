"""Checks that the manual stays a manual for users. CONTRIBUTING.md states the rules."""

import os
import re
from pathlib import Path

from qa.examples import links

PREVIEW = re.compile(r"0\.1\.0[\s-]+preview|\bthe\s+preview\b(?!\s+of\b)", re.IGNORECASE)
TEST_SCRIPT = re.compile(r"scripts/(?:test|check|chaos|mutants|fuzz|explore)\b[\w-]*|\.ci/run|cargo test (?:-p|--test)")
MISSED_TARGET = re.compile(r"\*\*missed\*\*|\| Targets? \|")

SHELL_CODE = re.compile(r"^```(?:console|sh|bash)$(.*?)^```|^<!-- (?:run|until|instead): ([^\n]+) -->", re.M | re.S)
HEREDOC = re.compile(r"(?<!<)<<-?\s*['\"]?(\w+)['\"]?.*?^\1$", re.M | re.S)
SHELL_FUNCTION = re.compile(r"(?:^\$?|[;&|]) *(?:([\w-]+) *\(\) *[{(]|function +([\w-]+) *(?:\(\) *)?\{)", re.M)

INDEX = "docs/README.md"
SECTION_INDEXES = ("docs/reference/README.md", "docs/design/README.md")
OLDER_RELEASES = "docs/reference/operations/older-releases.md"
BENCHMARKS = "docs/benchmarks.md"
# These pages describe the code or a method of measurement, so they may name test scripts.
FOR_CONTRIBUTORS = ("docs/design/", BENCHMARKS)


def violations(path: Path, root: Path) -> list[str]:
    """Checks a page of the repository in `root`. Only the README and the pages in `docs` have rules."""
    name = os.path.relpath(path, root)
    if name != "README.md" and not name.startswith("docs/"):
        return []
    text = path.read_text(encoding="utf-8")
    failures = []

    if name != OLDER_RELEASES and PREVIEW.search(text):
        failures.append(f"only {OLDER_RELEASES} may mention the 0.1.0 preview")

    if not name.startswith(FOR_CONTRIBUTORS):
        for function in shell_functions(text):
            failures.append(f"the page defines the shell function `{function}`; to wait, call `quartet wait`")

    if name.startswith("docs/") and not name.startswith(FOR_CONTRIBUTORS):
        visible = re.sub(r"<!--.*?-->", "", text)
        for script in TEST_SCRIPT.findall(visible):
            failures.append(f"the page cites `{script}`; describe tests in TESTING.md instead")

    if name == BENCHMARKS and MISSED_TARGET.search(text):
        failures.append("the page states targets; give only the figures and the method")

    if name == INDEX:
        for page in sorted(linked_pages(root, INDEX)):
            if index_of(page) != INDEX:
                failures.append(f"{page} belongs in {index_of(page)}, not in the table of contents")
    elif name.startswith("docs/") and not links.is_pointer(path) and name not in linked_pages(root, index_of(name)):
        failures.append(f"{index_of(name)} has no link to this page")

    return [f"{path}: {failure}" for failure in failures]


def shell_functions(text: str) -> list[str]:
    """Returns the functions that a page's commands define. A here-document holds a file in another language."""
    scripts = [HEREDOC.sub("", block or hidden) for block, hidden in SHELL_CODE.findall(text)]
    return [posix or keyword for script in scripts for posix, keyword in SHELL_FUNCTION.findall(script)]


def index_of(name: str) -> str:
    """Returns the index that must list a page."""
    for index in SECTION_INDEXES:
        if name != index and name.startswith(index.removesuffix("README.md")):
            return index
    return INDEX


def linked_pages(root: Path, index: str) -> set[str]:
    path = root / index
    files = [link.partition("#")[0] for link in links.relative_links(path)] if path.exists() else []
    return {os.path.relpath(path.parent / file, root) for file in files if file}
