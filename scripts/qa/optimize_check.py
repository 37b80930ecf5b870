"""Tests scripts/optimize with the real Cargo and LLVM tools, on a workspace of tiny programs that builds in seconds."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from qa import ROOT, SERVICES

PROGRAMS = {"quartet", *(f"quartet-{name}" for name in (*SERVICES, "backup", "bench"))}

WORKSPACE = """
[workspace]
resolver = "3"
members = ["crates/*"]

[profile.dist]
inherits = "release"
lto = "fat"
strip = "debuginfo"
"""

LIBRARY = """
#[inline(never)]
fn serve(request: u64) -> u64 {
    std::hint::black_box(request) % 7
}

pub fn run(requests: u64) {
    println!("{}", (0..requests).map(serve).sum::<u64>());
}
"""

PROGRAM = """
fn main() {
    shared::run(100_000);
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
        self.write("Cargo.toml", WORKSPACE)
        self.write("scripts/qa/training/__main__.py", TRAINING)
        self.write_crate("shared", "lib.rs", LIBRARY, [])
        # As in the real workspace, a `cdylib` below the archiver changes how Cargo compiles a crate of the services.
        self.write_crate("native", "lib.rs", "", ["shared"], '[lib]\ncrate-type = ["lib", "cdylib"]')
        for program in PROGRAMS:
            dependencies = ["shared", "native"] if program == "quartet-backup" else ["shared"]
            self.write_crate(program, "main.rs", PROGRAM, dependencies)
        subprocess.run(["cargo", "generate-lockfile", "--quiet"], cwd=self.root, check=True)

    def write(self, name: str, text: str) -> None:
        file = self.root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def write_crate(self, name: str, file: str, source: str, dependencies: list[str], tables: str = "") -> None:
        paths = "".join(f'{dependency}.path = "../{dependency}"\n' for dependency in dependencies)
        manifest = f'[package]\nname = "{name}"\nedition = "2024"\n[dependencies]\n{paths}{tables}'
        self.write(f"crates/{name}/Cargo.toml", manifest)
        self.write(f"crates/{name}/src/{file}", source)

    def optimize(self, *services: str, **variables: str) -> subprocess.CompletedProcess[str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("QUARTET_")}
        environment = inherited | {"CARGO_TARGET_DIR": str(self.root / "target"), "RUSTFLAGS": KEEP_HOT_SECTION}
        command = [str(self.root / "scripts/optimize"), *services]
        return subprocess.run(command, env=environment | variables, capture_output=True, text=True)

    def optimized_programs(self, result: subprocess.CompletedProcess[str]) -> set[str]:
        """Checks that all programs exist and have symbols, and returns the services that were built with a profile."""
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertNotIn("hash mismatch", result.stderr)
        optimized = set()
        for program in PROGRAMS:
            path = Path(result.stdout.rstrip("\n"), program)
            sections = subprocess.check_output(["readelf", "--section-headers", "--wide", path], text=True)
            self.assertIn(".symtab", sections)
            self.assertNotIn("__llvm_prf", sections)
            # The hot function of the shared crate does not show whether another program has a profile of its own.
            if ".text.hot" in sections and program.removeprefix("quartet-") in SERVICES:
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

        self.write("crates/quartet-broker/src/main.rs", PROGRAM.replace("100_000", "200_000"))
        self.assertEqual(self.optimized_programs(self.optimize()), services)
        self.assertEqual(self.take_trained(), sorted(SERVICES))

    def test_only_named_service_is_optimized(self) -> None:
        self.assertEqual(self.optimized_programs(self.optimize("gateway")), {"quartet-gateway"})
        self.assertEqual(self.take_trained(), ["gateway"])

    def test_only_instrumented_programs_are_linked_without_optimization(self) -> None:
        log = self.root / "compilations"
        self.write("wrapper", f'#!/bin/sh\necho "$*" >>"{log}"\nexec "$@"\n')
        (self.root / "wrapper").chmod(0o755)
        result = self.optimize("gateway", RUSTC_WRAPPER=str(self.root / "wrapper"))
        self.assertEqual(self.optimized_programs(result), {"quartet-gateway"})

        unoptimized = [line for line in log.read_text().splitlines() if "-Copt-level=0" in line]
        self.assertEqual(len(unoptimized), 2, "the user's wrapper links the CLI and the gateway")
        for compilation in unoptimized:
            self.assertIn("--crate-type bin", compilation)
            self.assertIn("-Cprofile-generate", compilation)

    def test_profile_that_does_not_apply_fails_the_build(self) -> None:
        script = self.root / "scripts/optimize"
        final_build = 'build_with_profile "$result" "${programs[@]}"'
        script.write_text(script.read_text().replace(final_build, f"{final_build} quartet-backup"))
        result = self.optimize("gateway")
        self.assertEqual((result.returncode, result.stdout), (1, ""))
        self.assertIn("the profile does not apply to quartet-gateway", result.stderr)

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
