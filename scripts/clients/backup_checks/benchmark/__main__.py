"""Measures continuous backups, and prints one Markdown table for each measurement."""

import argparse

from clients.backup_checks.benchmark import sizes, writes

MEASUREMENTS = ("loss", "rate", "size")
SERVICES = ("coordinator", "broker", "replica")


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench-archive", description=__doc__)
    parser.add_argument("--only", choices=MEASUREMENTS, action="append", help="run only this measurement")
    parser.add_argument("--service", choices=SERVICES, action="append", help="measure only this service")
    parser.add_argument("--runs", type=int, default=3, help="runs of `loss` and `rate` (default: 3)")
    parser.add_argument("--seconds", type=int, default=4, help="duration of one such run (default: 4)")
    parser.add_argument(
        "--mib",
        type=int,
        action="append",
        help=f"payload of `size` (default: 512 and 5120); needs 4 times as much space in TMPDIR. The coordinator "
        f"gets at most {sizes.MAX_COORDINATOR_MIB}",
    )
    parser.add_argument("--groups", type=int, default=1, help="groups of the replica store in `size` (default: 1)")
    arguments = parser.parse_args()
    if min(arguments.runs, arguments.seconds, arguments.groups, *(arguments.mib or [])) < 1:
        parser.error("--runs, --seconds, --groups and --mib take positive numbers")
    measurements = arguments.only or MEASUREMENTS
    services = arguments.service or SERVICES
    if "loss" in measurements:
        writes.print_losses(services, arguments.runs, arguments.seconds)
    if "rate" in measurements:
        writes.print_rates(services, arguments.runs, arguments.seconds)
    if "size" in measurements:
        sizes.print_sizes(services, arguments.mib or [512, 5120], arguments.groups)


main()
