"""Runs the examples in the manual of a release against the programs on PATH."""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from qa import namespaces
from qa.examples.__main__ import PARALLEL_PAGES, runnable
from qa.examples.pages import parse
from qa.released_manuals import console_blocks, preview
from qa.skip import skip


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("version")
    parser.add_argument("source", type=Path, help="the unpacked source of the release")
    arguments = parser.parse_args()
    version: str = arguments.version
    source: Path = arguments.source
    if not namespaces.available():
        skip("test-releases", "the examples need user namespaces, which this system does not allow")
        return 0
    with ThreadPoolExecutor(PARALLEL_PAGES) as pool:
        if version == preview.VERSION:
            reports = list(pool.map(lambda page: preview.check(source, page), preview.PAGES))
        else:
            paths = [*source.glob("*.md"), *(source / "docs").rglob("*.md")]
            pages = runnable([page for page in map(parse, paths) if page.examples])
            reports = list(pool.map(lambda page: console_blocks.check(version, source, page), pages))
    failures = [failure for report in reports for failure in report]
    for failure in failures:
        print(failure, end="\n\n", file=sys.stderr)
    print(f"manual of {version}: {len(reports)} pages, {len(failures)} failed examples")
    return 1 if failures or not reports else 0


if __name__ == "__main__":
    sys.exit(main())
