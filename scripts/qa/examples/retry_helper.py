"""The manual's `retry` function, which one page defines and the examples of all pages may call."""

import re
from pathlib import Path

from qa import ROOT

PAGE = ROOT / "docs/guides/conventions.md"
ANCHOR = "the-retry-helper"

DEFINITION = re.compile(r"^retry\(\) \{$.*?^\}\n", re.MULTILINE | re.DOTALL)
RETRY_NOTICE = re.compile(r"^retrying: .*\n", re.MULTILINE)
CALL = re.compile(r"(?:^\$?|[;&|({]|\b(?:do|then|until|if))\s*retry\s", re.MULTILINE)
OTHER_HELPER = re.compile(r"\bretry ?\(\) ?\{|--retry(?:-all-errors|-connrefused| \d)|\buntil curl\b.*/readyz")


def definition() -> str:
    """Returns the shell function as the reader copies it from the page."""
    function = DEFINITION.search(PAGE.read_text(encoding="utf-8"))
    if function is None:
        raise ValueError(f"{PAGE} does not define the function `retry`")
    return function[0]


def without_notices(output: str) -> str:
    """Removes the lines that report a retry, because their number depends on timing."""
    return RETRY_NOTICE.sub("", output)


def violations(path: Path) -> list[str]:
    """Reports a page that defines another helper, or that calls `retry` without a link to its definition."""
    if path.resolve() == PAGE:
        return []
    text = path.read_text(encoding="utf-8")
    failures = [
        f"{path}:{number}: call `retry` from {PAGE.name}#{ANCHOR} instead of defining another retry helper"
        for number, line in enumerate(text.splitlines(), start=1)
        if OTHER_HELPER.search(line) and not line.startswith("<!--")
    ]
    shell_blocks = re.findall(r"^```(?:console|sh)$(.*?)^```", text, re.MULTILINE | re.DOTALL)
    if any(CALL.search(block) for block in shell_blocks) and f"{PAGE.name}#{ANCHOR})" not in text:
        failures.append(f"{path}: the page calls `retry`, so it must link to {PAGE.name}#{ANCHOR}")
    return failures
