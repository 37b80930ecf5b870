"""Runs the `console` examples of the README and the manual and compares their output."""

import argparse
import difflib
import json
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from qa import ROOT, namespaces
from qa.examples import links, program_links, rules
from qa.examples.compare import ELLIPSIS, matches
from qa.examples.pages import Example, Page, parse
from qa.examples.session import cargo_examples
from qa.skip import skip

PARALLEL_PAGES = 3
ALL_PAGES = ("*.md", "scripts/README.md", "crates/client/examples/*/README.md", "docs/**/*.md")

# Programs that examples use although the test suite does not require them.
OPTIONAL_PROGRAMS = ("mount", "openssl")


def runnable(pages: list[Page]) -> list[Page]:
    """Returns the pages that can run on this system, and reports the others as skipped."""
    if not namespaces.available():
        skip("test-docs", "the examples need user namespaces, which this system does not allow")
        return []
    absent = {program for program in OPTIONAL_PROGRAMS if not shutil.which(program)}
    selected = []
    for page in pages:
        if missing := absent & {word for example in page.examples for word in example.command.split()}:
            skip("test-docs", f"{page.path} needs {' and '.join(sorted(missing))}")
        elif not cargo_examples().is_dir() and any("$EXAMPLES" in example.command for example in page.examples):
            skip("test-docs", f"{page.path} needs the Cargo examples in {cargo_examples()}")
        else:
            selected.append(page)
    return selected


def check(page: Page, update: bool, literal: bool) -> list[str]:
    """Runs a page and returns its failures. With `update`, records output that differs."""
    command = [sys.executable, "-m", "qa.examples.session", str(page.path)]
    command = [*command, "--literal"] if literal else [*namespaces.UNSHARE, *command]
    session = subprocess.run(command, capture_output=True, text=True, check=False)
    if session.returncode != 0:
        return [f"{page.path}: cannot run the examples: {session.stderr}"]
    results = json.loads(session.stdout)
    failures = [
        f"{page.path}: an excerpt differs from {source}:\n{code}"
        for source, code in page.excerpts
        if code not in source.read_text(encoding="utf-8")
    ]
    outdated: list[tuple[Example, list[str]]] = []
    for example, result in zip(page.examples, results, strict=False):
        actual = [line.rstrip() for line in result["output"].rstrip().splitlines()]
        if literal and not example.hidden:
            print(f"$ {example.command}", *actual, sep="\n")
        shows_output = any(line.strip() not in ("", ELLIPSIS) for line in example.expected)
        # A command may fail only if the page shows the error that it prints.
        if result["status"] != 0 and not shows_output and not (update and actual):
            failures.append(describe(page, example, [f"exit status {result['status']}", *actual]))
        elif example.hidden:
            if result["status"] != 0:
                failures.append(describe(page, example, actual))
        elif not matches(example.expected, actual, page.varying):
            if update and not any(ELLIPSIS in line for line in example.expected):
                outdated.append((example, actual))
            else:
                diff = difflib.unified_diff(example.expected, actual, "page", "actual", lineterm="")
                failures.append(describe(page, example, list(diff)))
    if len(results) < len(page.examples):
        failures.append(describe(page, page.examples[len(results)], ["the command did not finish"]))
    if outdated:
        record(page, outdated)
    return failures


def describe(page: Page, example: Example, details: list[str]) -> str:
    return "\n".join([f"{page.path}:{example.line}: $ {example.command}", *details])


def record(page: Page, outdated: list[tuple[Example, list[str]]]) -> None:
    for example, actual in reversed(outdated):
        page.lines[example.output_start : example.output_start + len(example.expected)] = actual
    page.path.write_text("\n".join(page.lines) + "\n", encoding="utf-8")


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/test-docs", description=__doc__)
    parser.add_argument("--update", action="store_true", help="write the real output into the pages")
    parser.add_argument(
        "--literal", action="store_true", help="also run the blocks that `instead` replaces, and print the session"
    )
    parser.add_argument("--no-run", action="store_true", help="only check the links and the rules for pages")
    parser.add_argument("pages", nargs="*", type=Path, help="pages to run (default: all)")
    arguments = parser.parse_args()
    paths = arguments.pages or [path for pattern in ALL_PAGES for path in ROOT.glob(pattern)]
    pages = []
    if not arguments.no_run:
        pages = [page for path in paths if (page := parse(path, arguments.literal)).examples]
        if not pages:
            print("error: the pages contain no console examples; --no-run checks their links", file=sys.stderr)
            return 1
        # A long page that started last would run alone.
        pages = sorted(runnable(pages), key=lambda page: len(page.examples), reverse=True)
    with ThreadPoolExecutor(PARALLEL_PAGES) as pool:
        reports = list(pool.map(lambda page: check(page, arguments.update, arguments.literal), pages))
    failures = [failure for report in reports for failure in report]
    for path in paths:
        failures += links.broken(path) + rules.violations(path, ROOT)
    if not arguments.pages:
        failures += program_links.violations(ROOT, program_links.released())
    for failure in failures:
        print(failure, end="\n\n", file=sys.stderr)
    total = sum(len(page.examples) for page in pages)
    print(f"{total} examples in {len(pages)} pages, links and rules of {len(paths)} pages, {len(failures)} failed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
