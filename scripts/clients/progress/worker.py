"""Runs one case as the first process of new namespaces: `worker.py ROW SERVICE DIRECTORY OPTIONS`."""

import dataclasses
import json
import os
import resource
import sys
import threading
import traceback
from pathlib import Path

from qa import namespaces

from .case import RESULT_FILE, Case, Options
from .rows import ROWS

LOG_TAIL_LINES = 4


def exit_with_parent() -> None:
    """The standard input is a pipe that the parent holds open. `unshare` forwards no signals."""
    sys.stdin.read()
    os._exit(1)


def main(row: str, service: str, directory: str, options: str) -> int:
    # Linux shares the CPUs among sessions, and each node has its own. A build in the same shell must not stall clients.
    os.setsid()
    threading.Thread(target=exit_with_parent, daemon=True).start()
    namespaces.enable_loopback()
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    case = Case(service, Path(directory), Options(**json.loads(options)))
    try:
        result = ROWS[row].measure(case)
    except Exception:
        traceback.print_exc()
        for log in sorted(case.directory.glob(f"*/log/{service}-*.log")):
            print(f"{log.name}:", *log.read_text().splitlines()[-LOG_TAIL_LINES:], sep="\n  ")
        return 1
    (case.directory / RESULT_FILE).write_text(json.dumps(dataclasses.asdict(result)))
    return 0


if __name__ == "__main__":
    # A normal exit would wait for clients that still try to reach the stopped nodes.
    os._exit(main(*sys.argv[1:]))
