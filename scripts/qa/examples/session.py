"""Runs the examples of one page in a single bash session and prints their results as JSON.

The runner starts this program in new namespaces, so the examples can use the default ports.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

from qa.examples.pages import Example, parse
from qa.namespaces import enable_loopback

PAGE_TIMEOUT_SECONDS = 300
UNTIL_TIMEOUT_SECONDS = 60

# curl prints a progress meter when its output is not a terminal; a reader would not see it.
CURLRC = "no-progress-meter\n"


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
