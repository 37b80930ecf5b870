"""Runs every scenario in every lane, and compares the results."""

import argparse
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path
from typing import get_args

from . import load_balancer, restarts, scenarios
from .lanes import APPS, Lane, Via
from .scenarios import Scenario
from .tokens import Issuer

REFERENCE = Path(__file__).parents[3] / "docs/reference/gateway"


def attempt(scenario: Scenario, lane: Lane) -> object:
    try:
        return scenario.run(lane)
    except Exception as error:
        return f"failed: {error!r}"


def report(scenario: Scenario, results: list[tuple[Lane, object]]) -> bool:
    """Prints the results that differ from a direct call. Returns true if all are as expected. Those of nginx never
    fail the test, and show what another proxy does."""
    through_gateway, words = scenario.difference or (scenario.expected, "")
    expected = {"direct": scenario.expected, "gateway": through_gateway}
    faults = [lane for lane, result in results if expected.get(lane.via, result) != result]
    is_stated = any(words in " ".join(page.read_text().split()) for page in REFERENCE.glob("*.md"))
    print("FAILED" if faults or not is_stated else "ok    ", scenario.name, flush=True)
    if not is_stated:
        print(f"         the reference lacks the words {words!r}")
    for lane, result in results:
        if lane in faults:
            print(f"         {lane.name}: {result!r}, but expected {expected[lane.via]!r}")
        elif result != scenario.expected:
            print(f"         {lane.name}: {result!r}")
    return is_stated and not faults


def run(group: list[Scenario], lanes: list[Lane]) -> list[bool]:
    """Runs the scenarios of a group in all lanes at the same time."""
    with ThreadPoolExecutor(len(group) * len(lanes)) as pool:
        futures = [[(lane, pool.submit(attempt, scenario, lane)) for lane in lanes] for scenario in group]
        return [
            report(it, [(lane, future.result()) for lane, future in row])
            for it, row in zip(group, futures, strict=True)
        ]


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/test-proxy", description=__doc__)
    parser.add_argument("--short", action="store_true", help="leave out the calls that take over two minutes")
    is_short, issuer = parser.parse_args().short, Issuer()
    groups = [[scenario] for scenario in (*scenarios.quick(), issuer.scenario())]
    groups += ([] if is_short else [scenarios.long()]) + [[scenario] for scenario in restarts.scenarios()]
    with tempfile.TemporaryDirectory() as directory:
        options = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout server.key -out server.pem"
        names = "-subj /CN=localhost -addext subjectAltName=DNS:localhost,IP:127.0.0.1"
        subprocess.run(f"openssl req {options} {names}".split(), cwd=directory, check=True, capture_output=True)
        lanes = [Lane(via, has_tls, Path(directory)) for via, has_tls in product(get_args(Via), (False, True))]
        try:
            for lane in lanes:
                lane.extra_routes = issuer.route(lane)
                lane.start(*APPS)
                if lane.via != "direct":
                    lane.start("proxy")
                restarts.wait_for_service(lane)
            passed = [result for group in groups for result in run(group, lanes)]
        finally:
            for lane in lanes:
                lane.kill(*lane.processes)
        passed += load_balancer.run(Path(directory))
    print(f"{sum(passed)} of {len(passed)} scenarios passed in {len(lanes)} lanes")
    sys.exit(0 if all(passed) else 1)


if __name__ == "__main__":
    main()
