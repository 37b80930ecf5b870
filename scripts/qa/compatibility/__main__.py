"""Checks that the programs on PATH have the documented names of the latest release, and open the data of every one."""

import argparse
import sys
from pathlib import Path

from qa import ROOT, namespaces
from qa.compatibility import fixtures, record, surface, workloads

RELEASED = Path(__file__).parent / "released"
NAMES = Path(__file__).parent / "documented_names.txt"
UNRELEASED = {service: ROOT / f"services/{service}/tests/fixtures/unreleased" for service in workloads.UNRELEASED}


def check_names() -> list[str]:
    names = set(NAMES.read_text(encoding="utf-8").splitlines())
    failures = [f"documented name is missing: {name}" for name in sorted(names - surface.current(ROOT))]
    print(f"{len(names)} documented names, {len(failures)} failures")
    return failures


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
        record.names(NAMES, Path(checkout))
        record.release(RELEASED / commit)
        return 0
    if arguments.record_unreleased is not None:
        record.unreleased({service: UNRELEASED[service] for service in arguments.record_unreleased or UNRELEASED})
        return 0
    failures = check_names()
    for directory in [*sorted(RELEASED.iterdir()), *filter(Path.exists, UNRELEASED.values())]:
        failures += check_fixtures(directory)
    for failure in failures:
        print(failure, file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
