"""Checks the relative links of a Markdown page."""

import re
from pathlib import Path

POINTER = re.compile(r"# .+\n\nThis page has moved")


def prose(path: Path) -> str:
    return re.sub(r"^```.*?^```", "", path.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL)


def anchor(heading: str) -> str:
    """Returns the anchor that GitHub gives to a heading."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def anchors(path: Path) -> set[str]:
    return set(map(anchor, re.findall(r"^#+ (.+)", prose(path), re.MULTILINE)))


def relative_links(path: Path) -> list[str]:
    return re.findall(r"\]\((?!\w+:)([^)\s]+)\)", prose(path))


def is_pointer(path: Path) -> bool:
    """A pointer page stays at a path that a release prints, and only names the page that has replaced it."""
    return path.suffix == ".md" and path.is_file() and POINTER.match(path.read_text(encoding="utf-8")) is not None


def resolves(target: Path, name: str) -> bool:
    """Checks that a file exists, and that it has a heading with the anchor `name`, unless that is empty."""
    return target.exists() and (not name or name in anchors(target))


def broken(path: Path) -> list[str]:
    failures = []
    for link in relative_links(path):
        file, _, name = link.partition("#")
        target = path.parent / file if file else path
        if not resolves(target, name):
            failures.append(f"{path}: broken link: {link}")
        elif is_pointer(target):
            failures.append(f"{path}: {link} has moved; link to the page that it names")
    return failures
