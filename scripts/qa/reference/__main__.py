"""Writes the pages in docs/reference, or checks that they are current."""

import argparse
import difflib
import sys

from qa import ROOT, namespaces
from qa.reference import commands, limits, metrics, problems, settings

PAGES = {
    "configuration.md": settings.page,
    "cli.md": commands.page,
    "errors.md": problems.page,
    "metrics.md": metrics.page,
    "limits.md": limits.page,
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/reference", description=__doc__)
    parser.add_argument("--check", action="store_true", help="fail if a page is stale")
    check = parser.parse_args().check
    namespaces.enter_if_available()
    stale = []
    for name, generate in PAGES.items():
        path = ROOT / "docs/reference" / name
        text = generate()
        stored = path.read_text(encoding="utf-8") if path.exists() else ""
        if not check:
            path.write_text(text, encoding="utf-8")
        elif text != stored:
            stale.append(name)
            lines = stored.splitlines(keepends=True), text.splitlines(keepends=True)
            sys.stderr.writelines(difflib.unified_diff(*lines, name, "generated", n=1))
    if stale:
        print(f"error: stale pages: {', '.join(stale)}; run scripts/reference", file=sys.stderr)
        return 1
    print(f"{len(PAGES)} reference pages are {'current' if check else 'written'}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
