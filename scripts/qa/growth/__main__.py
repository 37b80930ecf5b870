"""Measures each dimension at its usual size and at ten times that, and fails where a cost more than doubles."""

import argparse
import resource
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from qa import namespaces
from qa.growth import ageing, broker, coordinator, copies, disk, replica
from qa.growth.recovery import DRILLS
from qa.growth.report import HEADER, Comparison, compare
from qa.growth.run import Dimension, measure

DIMENSIONS = [
    *broker.DIMENSIONS,
    *coordinator.DIMENSIONS,
    *replica.DIMENSIONS,
    *ageing.DIMENSIONS,
    *copies.DIMENSIONS,
    *disk.DIMENSIONS,
]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench growth", description=__doc__)
    parser.add_argument("prefixes", nargs="*", metavar="NAME", help="measure the dimensions whose names start with it")
    parser.add_argument("--list", action="store_true", help="list the dimensions and their usual sizes")
    parser.add_argument("--scale", type=float, default=1, help="multiply all sizes by this factor (default: 1)")
    arguments = parser.parse_args()
    if not 0 < arguments.scale <= 100:
        parser.error("--scale must be above 0 and at most 100")
    for prefix in arguments.prefixes:
        if not any(dimension.name.startswith(prefix) for dimension in DIMENSIONS + DRILLS):
            parser.error(f"no dimension starts with {prefix!r}; --list prints their names")
    return arguments


def comparisons(dimensions: list[Dimension], scale: float) -> Iterator[Comparison]:
    def usual_size(dimension: Dimension) -> int:
        return max(1, round(dimension.usual_size * scale))

    for dimension in dimensions:
        if not dimension.waits_for_timers:
            usual = measure(dimension, usual_size(dimension))
            large = measure(dimension, 10 * usual_size(dimension))
            yield compare(dimension, usual, large)

    waiting = [dimension for dimension in dimensions if dimension.waits_for_timers]
    with ThreadPoolExecutor(2 * len(dimensions)) as pool:
        usual_runs = [pool.submit(measure, dimension, usual_size(dimension)) for dimension in waiting]
        large_runs = [pool.submit(measure, dimension, 10 * usual_size(dimension)) for dimension in waiting]
        for dimension, usual_run, large_run in zip(waiting, usual_runs, large_runs, strict=True):
            yield compare(dimension, usual_run.result(), large_run.result())


def run_dimensions(dimensions: list[Dimension], scale: float) -> bool:
    """Returns true if all have passed."""
    print(HEADER, flush=True)
    has_failed = False
    for comparison in comparisons(dimensions, scale):
        print("\n".join(comparison.rows), flush=True)
        for failure in comparison.failures:
            print(f"failed: {failure}", file=sys.stderr)
            has_failed = True
    return not has_failed


def run_drill(drill: Dimension, scale: float) -> bool:
    """Returns true if it has passed."""
    size = max(1, round(drill.usual_size * scale))
    print(f"\n{drill.name}, {size:,} {drill.unit}", flush=True)
    fault = measure(drill, size).fault
    if fault is not None:
        print(f"failed: {drill.name}: {fault}", file=sys.stderr)
    return fault is None


def main() -> int:
    arguments = parse_arguments()
    prefixes = tuple(arguments.prefixes) or ("",)
    dimensions = [dimension for dimension in DIMENSIONS if dimension.name.startswith(prefixes)]
    drills = [drill for drill in DRILLS if drill.name.startswith(prefixes)]
    if arguments.list:
        for dimension in dimensions + drills:
            print(f"{dimension.name:28} {dimension.usual_size:>9,} {dimension.unit}")
        return 0

    namespaces.enter_if_available()
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    results = [run_dimensions(dimensions, arguments.scale)] if dimensions else []
    results += [run_drill(drill, arguments.scale) for drill in drills]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
