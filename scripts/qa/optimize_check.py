"""Tests scripts/optimize with the real Cargo and LLVM tools, on a workspace of tiny programs that builds in seconds."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from qa import ROOT, SERVICES

PROGRAMS = {"quartet", *(f"quartet-{name}" for name in (*SERVICES, "backup", "bench"))}

MANIFEST = """
[package]
name = "tiny"
edition = "2024"

[profile.dist]
inherits = "release"
strip = "debuginfo"
"""

PROGRAM = """
#[inline(never)]
fn serve(request: u64) -> u64 {
    std::hint::black_box(request) % 7
}

fn main() {
    println!("{}", (0..100_000).map(serve).sum::<u64>());
}
"""

TRAINING = """
import subprocess
import sys

with open("trained", "a") as log:
    print(sys.argv[1], file=log)
subprocess.run([f"quartet-{sys.argv[1]}"], check=True)
"""

# Without this flag, the linker merges the sections into which LLVM sorts the functions of a profile.
KEEP_HOT_SECTION = "-Clink-arg=-Wl,-z,keep-text-section-prefix"


class OptimizeTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="with space ")))
        shutil.copytree(ROOT / "scripts/lib", self.root / "scripts/lib")
        for script in ("lib.sh", "optimize"):
            shutil.copy(ROOT / "scripts" / script, self.root / "scripts")
        self.write("Cargo.toml", MANIFEST)
        self.write("scripts/qa/training/__main__.py", TRAINING)
        for program in PROGRAMS:
            self.write(f"src/bin/{program}.rs", PROGRAM)
        subprocess.run(["cargo", "generate-lockfile", "--quiet"], cwd=self.root, check=True)

    def write(self, name: str, text: str) -> None:
        file = self.root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def optimize(self, *services: str, **variables: str) -> subprocess.CompletedProcess[str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("QUARTET_")}
        environment = inherited | {"CARGO_TARGET_DIR": str(self.root / "target"), "RUSTFLAGS": KEEP_HOT_SECTION}
        command = [str(self.root / "scripts/optimize"), *services]
        return subprocess.run(command, env=environment | variables, capture_output=True, text=True)

    def optimized_programs(self, result: subprocess.CompletedProcess[str]) -> set[str]:
        """Checks that all programs exist and have symbols, and returns those that were built with a profile."""
        self.assertEqual(result.returncode, 0, result.stderr)
        optimized = set()
        for program in PROGRAMS:
            path = Path(result.stdout.rstrip("\n"), program)
            sections = subprocess.check_output(["readelf", "--section-headers", "--wide", path], text=True)
            self.assertIn(".symtab", sections)
            self.assertNotIn("__llvm_prf", sections)
            if ".text.hot" in sections:
                optimized.add(program)
        return optimized

    def take_trained(self) -> list[str]:
        log = self.root / "trained"
        services = log.read_text().split() if log.exists() else []
        log.unlink(missing_ok=True)
        return services

    def test_services_are_trained_again_only_after_a_change(self) -> None:
        services = {f"quartet-{service}" for service in SERVICES}
        self.assertEqual(self.optimized_programs(self.optimize()), services)
        self.assertEqual(self.take_trained(), sorted(SERVICES))

        repeated = self.optimize()
        self.assertEqual(self.optimized_programs(repeated), services)
        self.assertNotIn("Compiling", repeated.stderr)
        self.assertEqual(self.take_trained(), [])

        self.write("src/bin/quartet-broker.rs", PROGRAM.replace("% 7", "% 9"))
        self.assertEqual(self.optimized_programs(self.optimize()), services)
        self.assertEqual(self.take_trained(), sorted(SERVICES))

    def test_only_named_service_is_optimized(self) -> None:
        self.assertEqual(self.optimized_programs(self.optimize("gateway")), {"quartet-gateway"})
        self.assertEqual(self.take_trained(), ["gateway"])

    def test_failed_training_fails_the_build(self) -> None:
        self.write("scripts/qa/training/__main__.py", TRAINING + "sys.exit(1)")
        result = self.optimize("gateway")
        self.assertEqual((result.returncode, result.stdout), (1, ""))
        self.assertIn("the training of the gateway failed", result.stderr)

    def test_programs_are_built_without_profile_if_no_tool_works(self) -> None:
        # With this compiler, the probe finds no llvm-profdata usable, wherever one is installed.
        self.write("path/rustc", f'#!/bin/sh\n[ "$1" != -Cprofile-generate ] && exec "{shutil.which("rustc")}" "$@"\n')
        (self.root / "path/rustc").chmod(0o755)
        result = self.optimize(PATH=f"{self.root}/path:{os.environ['PATH']}", LLVM_PROFDATA="")
        self.assertEqual(self.optimized_programs(result), set())
        self.assertIn("warning: building without a profile", result.stderr)

    def test_unusable_tool_that_is_named_is_rejected_before_the_build(self) -> None:
        result = self.optimize(LLVM_PROFDATA="true")
        self.assertEqual(result.returncode, 1)
        self.assertIn("LLVM_PROFDATA=true does not name", result.stderr)
        self.assertFalse((self.root / "target").exists())


if __name__ == "__main__":
    unittest.main()
