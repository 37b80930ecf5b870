"""Checks the links to the manual in the source, the scripts and the files in `deploy`, and in those of the releases."""

import os
import re
from collections.abc import Iterator
from pathlib import Path

from qa.examples import links

LINK = re.compile(r"\bdocs/[\w./-]+\.md(?:#[\w-]+)?")
SOURCE_DIRECTORIES = (".ci", "crates", "deploy", "scripts", "services")
GENERATED_DIRECTORIES = ("__pycache__", "node_modules", "target")
# These files name the pages of a release, or of a test's temporary directory.
NOT_CURRENT = (
    "scripts/qa/compatibility/released/",
    "scripts/qa/examples/released_links.txt",
    "scripts/qa/test_manual_",
)


def released() -> list[str]:
    lines = Path(__file__).with_name("released_links.txt").read_text(encoding="utf-8").splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def source_files(root: Path) -> Iterator[Path]:
    for top in SOURCE_DIRECTORIES:
        for directory, subdirectories, files in os.walk(root / top):
            subdirectories[:] = sorted(name for name in subdirectories if name not in GENERATED_DIRECTORIES)
            for path in (Path(directory, name) for name in sorted(files)):
                if path.is_file() and path.suffix != ".md" and not str(path.relative_to(root)).startswith(NOT_CURRENT):
                    yield path


def current_violations(root: Path) -> Iterator[str]:
    for path in source_files(root):
        for link in sorted(set(LINK.findall(path.read_text(encoding="utf-8", errors="replace")))):
            file, _, name = link.partition("#")
            if not links.resolves(root / file, name):
                yield f"{path}: broken link: {link}"
            elif links.is_pointer(root / file):
                yield f"{path}: {link} has moved; link to the page that it names"


def released_violations(root: Path, released_links: list[str]) -> Iterator[str]:
    released_pages = set()
    for link in released_links:
        file, _, name = link.partition("#")
        released_pages.add(root / file)
        if not links.resolves(root / file, name):
            yield f"a release prints {link}; keep that page and heading, or leave a pointer page"
        elif links.is_pointer(root / file) and not file.startswith("docs/"):
            # The links of the pages in `docs` are checked with those pages.
            yield from links.broken(root / file)
    for path in sorted((root / "docs").rglob("*.md")):
        if links.is_pointer(path) and path not in released_pages:
            yield f"{path}: no release prints a link to this pointer page; delete it"


def violations(root: Path, released_links: list[str]) -> list[str]:
    return [*current_violations(root), *released_violations(root, released_links)]
