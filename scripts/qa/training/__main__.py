"""Runs the training load for profile-guided optimization on the services that are on PATH."""

import argparse
import signal
import sys
import time

from qa import SERVICES

from . import broker, coordinator, gateway, replica, upstream
from .cluster import TrainingError
from .plan import train

PLANS = {plan.service: plan for plan in (coordinator.PLAN, broker.PLAN, replica.PLAN, gateway.PLAN)}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="qa training", description=__doc__)
    parser.add_argument("services", nargs="*", metavar="SERVICE", help="the services to train (default: all)")
    parser.add_argument("--scale", type=float, default=1.0, metavar="FACTOR", help="multiplies all operation counts")
    arguments = parser.parse_args()
    for service in arguments.services:
        if service not in SERVICES:
            parser.error(f"unknown service {service}; choose from {', '.join(SERVICES)}")
    if not 0 < arguments.scale <= 10:
        parser.error("--scale must be above 0 and at most 10")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    # The exception stops the nodes and deletes their data.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    with upstream.running() as upstream_ports:
        for service in arguments.services or SERVICES:
            started = time.monotonic()
            try:
                train(PLANS[service], upstream_ports, arguments.scale)
            except TrainingError as error:
                sys.exit("\n".join([f"cannot train the {service}: {error}", *getattr(error, "__notes__", [])]))
            print(f"trained the {service} in {time.monotonic() - started:.1f} s", flush=True)


if __name__ == "__main__":
    main()
