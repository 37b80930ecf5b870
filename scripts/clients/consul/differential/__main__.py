"""Compares the coordinator with Consul. Both programs must be on PATH."""

import argparse
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from itertools import chain, islice
from pathlib import Path

from .client import Client
from .messages import HOSTS
from .mutants import MUTANTS, is_detected
from .runner import Round, Runner
from .scenarios import compare_hosts, compare_sizes
from .servers import agent_command, consul_command, running, running_coordinator

MAX_SCENARIO_DIFFERENCES = 20


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m differential", description=__doc__)
    parser.add_argument("--seeds", type=int, default=2, help="number of seeds (default: 2)")
    parser.add_argument("--first-seed", type=int, default=1, help="first seed (default: 1)")
    parser.add_argument("--history", type=int, default=3, help="writes to print before a difference (default: 3)")
    parser.add_argument("--two-consuls", action="store_true", help="compare Consul with itself, to check the test")
    arguments = parser.parse_args()
    if arguments.seeds < 1 or arguments.history < 1:
        parser.error("--seeds and --history must be at least 1")
    if not shutil.which("consul"):
        parser.error("consul is not on PATH")
    if not arguments.two_consuls and not shutil.which("quartet-coordinator"):
        parser.error("quartet-coordinator is not on PATH")
    return arguments


def run_seeds(runner: Runner, seeds: range, history: int) -> bool:
    """Prints the first difference of each kind, and returns whether there was none."""
    kinds: set[tuple[str, str, str]] = set()
    for seed in seeds:
        before, differences = runner.compared, 0
        for finding in runner.run_seed(seed):
            differences += 1
            request = finding.difference.request
            # The same wrong status can have a different cause for each request.
            detail = str(request) if finding.difference.aspect == "status" else request.method
            kind = (request.endpoint, finding.difference.aspect, detail)
            if kind not in kinds:
                kinds.add(kind)
                print(f"seed {seed}: {finding.difference}")
                print("".join(f"  after {write}\n" for write in finding.writes[-history:]))
        print(f"seed {seed}: {runner.compared - before} responses compared, {differences} differences", flush=True)
    return not kinds


def run_mutants(runner: Runner) -> bool:
    missed = [mutant.name for mutant in MUTANTS if not is_detected(runner, mutant)]
    print(f"{len(MUTANTS) - len(missed)} of {len(MUTANTS)} injected bugs detected", *missed, sep="\nnot detected: ")
    return not missed


def run_scenarios(directory: Path, seeds: range) -> bool:
    with ExitStack() as stack:
        consul = stack.enter_context(running(consul_command, directory / "consul"))
        candidate = stack.enter_context(running_coordinator(directory / "candidate", host_nodes=True))
        hosts = []
        for host in HOSTS:
            agent = stack.enter_context(running(partial(agent_command, consul, host), directory / host, host))
            hosts.append(Round(agent, Client(candidate.ports, is_consul=False, host=host), Client.send))
        servers = Round(consul, candidate, Client.send)
        found = chain(compare_hosts(hosts, seeds), compare_sizes(servers))
        differences = list(islice(found, MAX_SCENARIO_DIFFERENCES))
    compared = sum(pair.compared for pair in [servers, *hosts])
    print(*differences, f"hosts and sizes: {compared} responses compared, {len(differences)} differences", sep="\n")
    return not differences


def main() -> int:
    arguments = parse_arguments()
    # Exiting by an exception stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    running_candidate = partial(running, consul_command) if arguments.two_consuls else running_coordinator
    with (
        tempfile.TemporaryDirectory() as directory,
        running(consul_command, Path(directory, "consul")) as consul,
        running_candidate(Path(directory, "candidate")) as candidate,
    ):
        runner = Runner(consul, candidate)
        seeds = range(arguments.first_seed, arguments.first_seed + arguments.seeds)
        is_equal = run_seeds(runner, seeds, arguments.history) and run_mutants(runner)
        return 0 if is_equal and (arguments.two_consuls or run_scenarios(Path(directory, "hosts"), seeds)) else 1


if __name__ == "__main__":
    sys.exit(main())
