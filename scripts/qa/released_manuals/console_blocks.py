"""Compares the output of a released page's `console` blocks with the output that the page shows.

The output may differ as the compatibility promise allows: a JSON document may have more fields, and an error may have
another text. `corrections.toml` has the present output of the other examples that differ.
"""

import difflib
import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

from qa import namespaces
from qa.examples.__main__ import describe
from qa.examples.compare import ELLIPSIS, matches
from qa.examples.pages import Example, Page

CORRECTIONS = tomllib.loads(Path(__file__).with_name("corrections.toml").read_text(encoding="utf-8"))
# JSON fields whose values are not an interface.
MESSAGE_FIELDS = ["detail"]


def check(version: str, source: Path, page: Page) -> list[str]:
    # The release's own session gives the examples the environment that they were written for.
    command = [*namespaces.UNSHARE, sys.executable, "-m", "qa.examples.session", str(page.path)]
    environment = os.environ | {"PYTHONPATH": str(source / "scripts")}
    session = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if session.returncode != 0:
        return [f"{page.path}: cannot run the examples: {session.stderr}"]
    results = json.loads(session.stdout)
    failures = []
    for example, result in zip(page.examples, results, strict=False):
        location = f"{page.path.relative_to(source)}:{example.line}"
        if correction := CORRECTIONS.get(version, {}).get(location):
            example.expected = correction["output"].splitlines()
        if details := mismatch(example, result["status"], result["output"], page.varying):
            failures.append(describe(page, example, details))
    if len(results) < len(page.examples):
        failures.append(describe(page, page.examples[len(results)], ["the command did not finish"]))
    return failures


def mismatch(example: Example, status: int, output: str, varying: list[str]) -> list[str]:
    """Returns the lines that show why the result does not fit the example, if it does not."""
    actual = [line.rstrip() for line in output.rstrip().splitlines()]
    shows_output = any(line.strip() not in ("", ELLIPSIS) for line in example.expected)
    # A command may fail only if the page shows the error that it prints.
    if status != 0 and not shows_output:
        return [f"exit status {status}", *actual]
    if example.hidden:
        return []
    if len(actual) == len(example.expected):
        actual = list(map(without_new_fields, example.expected, actual, strict=True))
    else:
        actual = without_new_fields("\n".join(example.expected), "\n".join(actual)).splitlines()
    if matches(example.expected, actual, varying + MESSAGE_FIELDS):
        return []
    return list(difflib.unified_diff(example.expected, actual, "page", "actual", lineterm=""))


def without_new_fields(expected_text: str, actual_text: str) -> str:
    """Removes the fields that only `actual_text` has, if both texts are JSON documents."""
    try:
        expected = json.loads(expected_text)
        actual = json.loads(actual_text)
    except ValueError:
        return actual_text
    known = known_part(expected, actual)
    if known == actual:
        return actual_text
    if "\n" in actual_text:
        return json.dumps(known, indent=2, ensure_ascii=False)
    return json.dumps(known, separators=(",", ":"), ensure_ascii=False)


def known_part(expected: Any, actual: Any) -> Any:
    if isinstance(expected, dict) and isinstance(actual, dict):
        return {name: known_part(expected[name], actual[name]) for name in expected if name in actual}
    if isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        return list(map(known_part, expected, actual, strict=True))
    return actual
