"""Runs the examples of one page in a single bash session and prints their results as JSON.

The runner starts this program in new namespaces, so the examples can use the default ports. With `--literal`,
Cargo needs the network, so the session enters the namespaces by itself after the last Cargo command.
A page must start no server before that.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from qa import ROOT
from qa.examples.pages import Example, parse
from qa.namespaces import enable_loopback

PAGE_TIMEOUT_SECONDS = 300
LITERAL_TIMEOUT_SECONDS = 3600
UNTIL_TIMEOUT_SECONDS = 60
NOT_INHERITED = ("CARGO_TARGET_DIR", "OTEL_", "QUARTET_")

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


def cargo_examples() -> Path:
    """Returns the directory of the Cargo examples that were built with the programs."""
    return Path(shutil.which("quartet") or "quartet").parent / "examples"


def environment_for(home: Path, literal: bool) -> dict[str, str]:
    environment = {
        "PATH": os.environ["PATH"],
        "LANG": "C.UTF-8",
        "CHECKOUT": str(ROOT),
        "EXAMPLES": str(cargo_examples()),
        "JAEGER": os.environ.get("JAEGER", ""),
    }
    if not literal:
        return environment | {"HOME": str(home)}
    # Cargo needs the user's toolchain, registry and proxy settings.
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(NOT_INHERITED)}
    return inherited | environment | {"CURL_HOME": str(home), "no_proxy": "localhost,127.0.0.1"}


def write_script(path: Path, examples: list[Example], results: list[Path], literal: bool) -> None:
    steps = list(map(script_for, examples, results, strict=True))
    if literal:
        builds = [number for number, example in enumerate(examples) if example.command.startswith("cargo ")]
        online = max(builds, default=-1) + 1
        isolated = path.with_suffix(".isolated")
        isolated.write_text("".join(steps[online:]), encoding="utf-8")
        steps[online:] = [f"exec {shlex.join([sys.executable, '-m', 'qa.namespaces', 'bash', str(isolated)])}\n"]
    path.write_text("".join(steps), encoding="utf-8")


def main() -> None:
    literal = "--literal" in sys.argv[2:]
    if not literal:
        enable_loopback()
    examples = parse(Path(sys.argv[1]), literal).examples
    with tempfile.TemporaryDirectory(dir="/tmp", ignore_cleanup_errors=True) as directory:
        base = Path(directory)
        (base / "work").mkdir()
        (base / ".curlrc").write_text(CURLRC)
        results = [base / str(number) for number in range(len(examples))]
        write_script(base / "page.sh", examples, results, literal)
        timeout = LITERAL_TIMEOUT_SECONDS if literal else PAGE_TIMEOUT_SECONDS
        subprocess.run(
            ["timeout", "--foreground", "--signal=KILL", str(timeout), "bash", str(base / "page.sh")],
            cwd=base / "work",
            env=environment_for(base, literal),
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
