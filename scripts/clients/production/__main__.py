"""Runs one part of the suite. suite.sh provides the namespaces and removes the data."""

import argparse
import os
from pathlib import Path

from . import compose, page, released
from .hosts import Hosts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=["page", "compose", "released"])
    for directory in ("--work", "--image", "--programs", "--cgroup"):
        parser.add_argument(directory, type=Path, required=True)
    parser.add_argument("--jaeger", required=True)
    arguments = parser.parse_args()
    if os.getpid() != 1:
        parser.error("this program needs its own namespaces; run scripts/test-suite production")

    hosts = Hosts(arguments.work, arguments.image, arguments.programs, arguments.cgroup)
    path = f"{hosts.create_ssh_client()}:{os.environ['PATH']}"
    # No client may use this machine's proxy, CAs or credentials.
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(hosts.work), AWS_EC2_METADATA_DISABLED="true")
    os.chdir(hosts.work)
    hosts.create_network()
    try:
        if arguments.part == "page":
            page.check(hosts, arguments.jaeger)
        elif arguments.part == "compose":
            compose.check(hosts)
        else:
            released.check(hosts)
    except Exception:
        hosts.print_logs()
        raise


main()
