"""Checks the relative links of a Markdown page."""

import re
from pathlib import Path


def prose(path: Path) -> str:
    return re.sub(r"^```.*?^```", "", path.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL)


def anchor(heading: str) -> str:
    """Returns the anchor that GitHub gives to a heading."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def anchors(path: Path) -> set[str]:
    return set(map(anchor, re.findall(r"^#+ (.+)", prose(path), re.MULTILINE)))


def broken(path: Path) -> list[str]:
    failures = []
    for link in re.findall(r"\]\((?!\w+:)([^)\s]+)\)", prose(path)):
        file, _, name = link.partition("#")
        target = path.parent / file if file else path
        if not target.exists() or (name and name not in anchors(target)):
            failures.append(f"{path}: broken link: {link}")
    return failures
