"""Checks the programs on PATH against every release that is recorded in `released/`."""

import argparse
import sys
from pathlib import Path

from qa import ROOT, namespaces
from qa.compatibility import fixtures, record, surface

RELEASED = Path(__file__).parent / "released"


def check(release: Path) -> list[str]:
    names = set((release / "names.txt").read_text(encoding="utf-8").splitlines())
    failures = [f"released name is missing: {name}" for name in surface.missing(names, ROOT)]
    manifests = sorted(release.glob("*.json"))
    for manifest in manifests:
        failures += [f"{manifest.stem}: {failure}" for failure in fixtures.check(manifest)]
    print(f"{release.name}: {len(names)} names, {len(manifests)} fixtures, {len(failures)} failures")
    return failures


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/test-compatibility", description=__doc__)
    parser.add_argument(
        "--record",
        nargs=2,
        metavar=("COMMIT", "CHECKOUT"),
        help="record the programs on PATH, built from CHECKOUT, as the release COMMIT",
    )
    arguments = parser.parse_args()
    namespaces.enter_if_available()
    if arguments.record:
        commit, checkout = arguments.record
        record.release(RELEASED / commit, Path(checkout))
        return 0
    failures = [failure for release in sorted(RELEASED.iterdir()) for failure in check(release)]
    for failure in failures:
        print(failure, file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
