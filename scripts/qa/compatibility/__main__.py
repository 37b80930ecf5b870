"""Checks the programs on PATH against every release that is recorded in `released/`, and against newer fixtures."""

import argparse
import sys
from pathlib import Path

from qa import ROOT, namespaces
from qa.compatibility import fixtures, record, surface, workloads

RELEASED = Path(__file__).parent / "released"
UNRELEASED = {service: ROOT / f"services/{service}/tests/fixtures/unreleased" for service in workloads.UNRELEASED}


def check(release: Path) -> list[str]:
    names = set((release / "names.txt").read_text(encoding="utf-8").splitlines())
    failures = [f"released name is missing: {name}" for name in surface.missing(names, ROOT)]
    print(f"{release.name}: {len(names)} names, {len(failures)} failures")
    return failures + check_fixtures(release)


def check_fixtures(directory: Path) -> list[str]:
    failures = []
    manifests = sorted(directory.glob("*.json"))
    for manifest in manifests:
        failures += [f"{manifest.stem}: {failure}" for failure in fixtures.check(manifest)]
    print(f"{directory.name}: {len(manifests)} fixtures, {len(failures)} failures")
    return failures


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/test-compatibility", description=__doc__)
    parser.add_argument(
        "--record",
        nargs=2,
        metavar=("COMMIT", "CHECKOUT"),
        help="record the programs on PATH, built from CHECKOUT, as the release COMMIT",
    )
    parser.add_argument(
        "--record-unreleased",
        nargs="*",
        metavar="SERVICE",
        choices=UNRELEASED,
        help="record the fixtures of the formats that no release has yet, by default for all services",
    )
    arguments = parser.parse_args()
    namespaces.enter_if_available()
    if arguments.record:
        commit, checkout = arguments.record
        record.release(RELEASED / commit, Path(checkout))
        return 0
    if arguments.record_unreleased is not None:
        record.unreleased({service: UNRELEASED[service] for service in arguments.record_unreleased or UNRELEASED})
        return 0
    failures = [failure for release in sorted(RELEASED.iterdir()) for failure in check(release)]
    for directory in filter(Path.exists, UNRELEASED.values()):
        failures += check_fixtures(directory)
    for failure in failures:
        print(failure, file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
