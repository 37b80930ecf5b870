"""Counts the user-space instructions per request of the hot paths, and fails if a path exceeds its budget."""

import argparse
import http.client
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from .budgets import COMMITTED_FILE, Budgets, Toolchain, Verdict, compare
from .callgrind import Costs, parse
from .measure import COUNTED_REQUESTS, measure
from .paths import PATHS

PROFILE_ROWS = 60


@dataclass
class Measurement:
    instructions: Costs
    cache_misses: Costs | None

    @property
    def count(self) -> int:
        return per_request(self.instructions.total)


def per_request(count: int) -> int:
    return round(count / COUNTED_REQUESTS)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/instructions",
        allow_abbrev=False,
        description=__doc__,
        epilog="`scripts/instructions SERVICE PART ROUTE [arguments]` profiles any part of `quartet bench` instead.",
    )
    parser.add_argument("paths", nargs="*", metavar="PATH", help=f"{', '.join(PATHS)} (default: all)")
    parser.add_argument("--update", action="store_true", help="set the budgets to the counts plus 5%%")
    parser.add_argument("--profile", action="store_true", help="list the most expensive functions; needs symbols")
    parser.add_argument("--cache", action="store_true", help="count the misses of a 32 KiB instruction cache")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="save the Callgrind files as DIR/callgrind.out.PATH")
    parser.add_argument(
        "--budgets",
        type=Path,
        metavar="FILE",
        default=COMMITTED_FILE,
        help="the budget file (default: scripts/qa/instructions/budgets.toml)",
    )
    parser.add_argument("--list-programs", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_intermixed_args()
    for name in arguments.paths:
        if name not in PATHS:
            parser.error(f"unknown path `{name}`; choose from {', '.join(PATHS)}")
    arguments.paths = list(dict.fromkeys(arguments.paths or PATHS))
    return arguments


def toolchain_of(names: list[str]) -> Toolchain:
    """Reads the compiler from the `.comment` section of the programs, which `strip` keeps."""
    compilers = set()
    for name in names:
        program = PATHS[name].program
        file = shutil.which(program)
        if file is None:
            raise ValueError(f"cannot find {program}; build it, or correct QUARTET_BIN")
        version = re.search(rb"\0rustc version ([\w.-]+)", Path(file).read_bytes())
        compilers.add(f"rustc {version[1].decode()}" if version else "an unknown compiler")
    return Toolchain(platform.machine(), " and ".join(sorted(compilers)))


def run(name: str, arguments: argparse.Namespace) -> Measurement:
    with tempfile.TemporaryDirectory() as directory:
        try:
            file = measure(PATHS[name], Path(directory), arguments.cache)
        except (OSError, RuntimeError, http.client.HTTPException, subprocess.TimeoutExpired) as error:
            raise RuntimeError(f"cannot measure {name}: {error}") from error
        if arguments.keep:
            shutil.copyfile(file, arguments.keep / f"callgrind.out.{name}")
        lines = file.read_text().splitlines()
    measurement = Measurement(parse(lines, "Ir"), parse(lines, "I1mr") if arguments.cache else None)
    if measurement.count == 0:
        raise RuntimeError(f"cannot measure {name}: Callgrind counted no instructions")
    return measurement


def print_functions(title: str, counts: Counter[str]) -> None:
    print(title)
    for function, count in counts.most_common(PROFILE_ROWS):
        print(f"{per_request(count):>9,}  {function}")
    print()


def print_profile(name: str, measurement: Measurement) -> None:
    instructions = measurement.instructions
    unnamed = sum(count for function, count in instructions.exclusive.items() if function.startswith("0x"))
    if unnamed > instructions.total / 2:
        print(f"{name}: the program has no symbols; build it with CARGO_PROFILE_RELEASE_STRIP=none\n")
        return
    print_functions(f"{name}: self instructions per request", instructions.exclusive)
    print_functions(f"{name}: inclusive instructions per request", instructions.inclusive)
    if measurement.cache_misses:
        print_functions(f"{name}: self instruction cache misses per request", measurement.cache_misses.exclusive)


def report(measurements: dict[str, Measurement], budgets: Budgets, toolchain: Toolchain) -> int:
    """Prints the table, and returns the exit status."""
    cache_column = "  I1 misses" if any(each.cache_misses for each in measurements.values()) else ""
    print(f"{'Path':<16}{'Instructions':>13}{'Budget':>10}{'Used':>7}{cache_column}  Result")
    verdicts = []
    for name, measurement in measurements.items():
        count, budget = measurement.count, budgets.instructions.get(name)
        verdicts.append(compare(count, budget))
        usage = f"{budget:>10,}{count / budget:>7.0%}" if budget else f"{'-':>10}{'-':>7}"
        misses = f"{per_request(measurement.cache_misses.total):>11,}" if measurement.cache_misses else ""
        print(f"{name:<16}{count:>13,}{usage}{misses}  {verdicts[-1].value}")
    if toolchain != budgets.toolchain:
        print(
            f"\nThe budgets are for {budgets.toolchain}, but these programs were built by {toolchain}, so the "
            "counts are not comparable.\nRecord your own budgets before a change with `--update --budgets FILE`."
        )
    if any(verdict.fails for verdict in verdicts):
        print("\nFind the cost with --profile. If it is intended, run --update and commit the budgets.")
        return 1
    if Verdict.LOOSE in verdicts:
        print("\nRun --update and commit the budgets to keep the gain.")
    return 0


def check(arguments: argparse.Namespace) -> int:
    toolchain = toolchain_of(arguments.paths)
    is_new = arguments.update and not arguments.budgets.exists()
    budgets = Budgets(toolchain, {}) if is_new else Budgets.load(arguments.budgets)
    if arguments.keep:
        arguments.keep.mkdir(parents=True, exist_ok=True)
    measurements = {}
    for name in arguments.paths:
        print(f"counting {COUNTED_REQUESTS:,} requests of {name}", file=sys.stderr)
        measurements[name] = run(name, arguments)
        if arguments.profile:
            print_profile(name, measurements[name])
    if arguments.update:
        budgets = budgets.updated(toolchain, {name: each.count for name, each in measurements.items()})
        budgets.save(arguments.budgets)
        print(f"wrote {arguments.budgets}", file=sys.stderr)
    return report(measurements, budgets, toolchain)


def main() -> int:
    arguments = parse_arguments()
    if arguments.list_programs:
        print(*(PATHS[name].program for name in arguments.paths), sep="\n")
        return 0
    try:
        return check(arguments)
    except (OSError, RuntimeError, ValueError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
