"""Tests that a new folder of scripts/clients needs no other file, in a copy of the scripts."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from qa import ROOT
from qa.servers import request, wait_until

PROGRAMS = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "debug"

SUITE = """# shellcheck shell=bash
# Greets a gateway.

services=(gateway)
all_parts=(greet fail crash)
cluster='
nodes = [{ service = "gateway", listeners = ["metrics_listen"] }]
tokens.app.roles = ["read"]
'

ci_steps() {
    concurrent_step default hello-client "programs clients:hello:greet" "One greeting" scripts/test-suite hello
    step full hello programs "All greetings" scripts/test-suite hello
}

install_tool() { touch "$tools/$1"; }

run_part() {
    echo "port $GATEWAY_PORT"
    case "$1" in
        greet)
            echo "probe: $(curl -fs --noproxy '*' "http://$METRICS_LISTEN/readyz")"
            curl -fs --noproxy '*' -H "authorization: Bearer $APP_TOKEN" "$GATEWAY_URL/v1/routes"
            ;;
        fail)
            false
            echo "continued after a failure"
            ;;
        crash) kill -KILL $$ "$BASHPID" ;;
    esac
}

benchmark() { echo "measured $*"; }
"""


def responds(port: int) -> bool:
    try:
        request(port, "GET", "/readyz")
    except OSError:
        return False
    return True


class NewSuiteTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for directory in (".ci", "scripts/lib"):
            shutil.copytree(ROOT / directory, self.root / directory)
        for script in ("lib.sh", "test-suite", "bench"):
            shutil.copy(ROOT / "scripts" / script, self.root / "scripts")
        (self.root / "scripts/clients/hello").mkdir(parents=True)
        (self.root / "scripts/clients/hello/suite.sh").write_text(SUITE)

    def expect(self, command: str, status: int = 0) -> str:
        """Checks the exit status, and returns the output."""
        environment = {"PATH": os.environ["PATH"], "QUARTET_BIN": str(PROGRAMS), "TMPDIR": str(self.root)}
        result = subprocess.run(
            command.split(), cwd=self.root, env=environment, capture_output=True, text=True, check=False
        )
        output = result.stdout + result.stderr
        self.assertEqual(result.returncode, status, output)
        return output

    def test_runner_lists_and_describes_suite(self) -> None:
        self.assertEqual(self.expect("scripts/test-suite --list"), "hello\n")
        self.assertEqual(self.expect("scripts/test-suite hello --help"), "Greets a gateway.\n")
        self.assertIn("unknown suite 'helo'; use any of: hello", self.expect("scripts/test-suite helo", 1))
        self.assertIn("unknown part 'gret'", self.expect("scripts/test-suite hello --only gret", 1))

    def test_part_gets_its_tool_and_cluster(self) -> None:
        self.assertIn("probe: ok", self.expect("scripts/test-suite hello --only greet"))
        self.assertTrue((self.root / "target/tools/hello-clients/greet").exists())

    def test_failed_command_fails_part(self) -> None:
        output = self.expect("scripts/test-suite hello --only fail", 1)
        self.assertIn("these parts failed: fail", output)
        self.assertNotIn("continued after a failure", output)

    def test_cluster_ends_with_killed_suite(self) -> None:
        output = self.expect("scripts/test-suite hello --only crash", -9)
        port = int(output.partition("port ")[2].split()[0])
        wait_until("the gateway has exited", lambda: not responds(port))

    def test_ci_has_steps_of_suite(self) -> None:
        steps = self.expect(".ci/run --list")
        self.assertRegex(steps, "hello-client +default +One greeting")
        self.assertRegex(steps, "hello +full +All greetings")

    def test_bench_runs_benchmark_of_suite(self) -> None:
        self.assertEqual(self.expect("scripts/bench suite hello --runs 1"), "measured --runs 1\n")
