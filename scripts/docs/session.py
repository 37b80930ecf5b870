"""Runs the examples of one page in a single bash session and prints their results as JSON.

`examples.py` starts this program in new network and PID namespaces. The examples can therefore use
the default ports, and the kernel stops every server that they started when the program exits.
"""

from __future__ import annotations

import fcntl
import json
import os
import shlex
import socket
import struct
import subprocess
import sys
import tempfile
from pathlib import Path

from pages import Example, parse

PAGE_TIMEOUT_SECONDS = 300
UNTIL_TIMEOUT_SECONDS = 60
SIOCSIFFLAGS = 0x8914
IFF_UP = 0x1

# curl prints a progress meter when its output is not a terminal; a reader would not see it.
CURLRC = "no-progress-meter\n"


def enable_loopback() -> None:
    with socket.socket() as probe:
        fcntl.ioctl(probe, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


def script_for(example: Example, result: Path) -> str:
    command = example.command
    if example.retried:
        command = (
            f"_deadline=$((SECONDS + {UNTIL_TIMEOUT_SECONDS})); "
            f"until {command}; do [ $SECONDS -lt $_deadline ] || break; sleep 0.1; done; "
            "[ $SECONDS -lt $_deadline ]"
        )
    # The output is copied when the command ends, because a background job may keep writing to it.
    return (
        f"eval {shlex.quote(command)} >{result}.live 2>&1 </dev/null\n"
        f"_status=$?; cp {result}.live {result}.out; echo $_status >{result}.status\n"
    )


def main() -> None:
    enable_loopback()
    examples = parse(Path(sys.argv[1])).examples
    with tempfile.TemporaryDirectory(dir="/tmp", ignore_cleanup_errors=True) as directory:
        base = Path(directory)
        (base / "work").mkdir()
        (base / ".curlrc").write_text(CURLRC)
        results = [base / str(number) for number in range(len(examples))]
        (base / "page.sh").write_text("".join(map(script_for, examples, results)), encoding="utf-8")
        environment = {"PATH": os.environ["PATH"], "HOME": directory, "LANG": "C.UTF-8"}
        subprocess.run(
            ["timeout", str(PAGE_TIMEOUT_SECONDS), "bash", str(base / "page.sh")],
            cwd=base / "work",
            env=environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            check=False,
        )
        finished = [result for result in results if result.with_suffix(".status").exists()]
        report = [
            {
                "status": int(result.with_suffix(".status").read_text()),
                "output": result.with_suffix(".out").read_text("utf-8", errors="replace"),
            }
            for result in finished
        ]
        json.dump(report, sys.stdout)


if __name__ == "__main__":
    main()
