"""Checks what each feature of `deploy/install` makes `cargo install` compile and install."""

import subprocess
import tomllib
import unittest
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[2] / "deploy/install"
SERVICES = {"coordinator", "broker", "replica", "gateway"}
PROGRAMS = {name: f"quartet-{name}" for name in SERVICES | {"backup", "bench"}} | {"cli": "quartet"}


def resolve(feature: str) -> tuple[set[str], set[str]]:
    """Returns the crates that a feature compiles and the programs that it installs."""
    command = ["cargo", "tree", "--locked", "--edges=normal,build", "--prefix=none", "--format={p}|{f}"]
    lines = subprocess.check_output([*command, f"--features={feature}"], cwd=PACKAGE, text=True).splitlines()
    enabled = set(lines[0].rpartition("|")[2].split(","))
    targets = tomllib.loads((PACKAGE / "Cargo.toml").read_text())["bin"]
    programs = {target["name"] for target in targets if enabled.issuperset(target["required-features"])}
    return {line.split()[0] for line in lines}, programs


class InstallTest(unittest.TestCase):
    def test_feature_installs_its_program_and_compiles_no_other_service(self) -> None:
        for feature, program in PROGRAMS.items():
            with self.subTest(feature):
                crates, programs = resolve(feature)
                launcher = {"quartet"} if feature == "bench" else set()
                self.assertEqual(programs, {program} | launcher)
                self.assertEqual(crates & (SERVICES | {feature}), {feature})

    def test_cli_compiles_no_lua(self) -> None:
        self.assertNotIn("mlua", resolve("cli")[0])
        self.assertIn("mlua", resolve("replica")[0])

    def test_only_archiver_compiles_s3_client(self) -> None:
        self.assertEqual([feature for feature in PROGRAMS if "object_store" in resolve(feature)[0]], ["backup"])

    def test_standard_feature_installs_everything_but_the_benchmarks(self) -> None:
        crates, programs = resolve("standard")
        self.assertEqual(programs, set(PROGRAMS.values()) - {"quartet-bench"})
        self.assertNotIn("bench", crates)

    def test_programs_feature_installs_all_programs(self) -> None:
        _, programs = resolve("programs")
        self.assertEqual(programs, set(PROGRAMS.values()))
