"""Tests that scripts/code-size detects a program that has grown."""

import struct
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from qa import ROOT
from qa.code_size.__main__ import PROGRAMS


def elf_file(code_kib: int, data_kib: int, compiler: str) -> bytes:
    names = b"\0.text\0.rodata\0.comment\0"
    comment = f"rustc version {compiler} (0123 2026-01-01)\0".encode()
    sections = [
        (0, 0, 64, len(names)),
        (names.index(b".text"), 6, 0, code_kib * 1024),
        (names.index(b".rodata"), 2, 0, data_kib * 1024),
        (names.index(b".comment"), 0, 64 + len(names), len(comment)),
    ]
    table_offset = 64 + len(names) + len(comment)
    header = struct.pack("<16sHHIQQQIHHHHHH", b"\x7fELF\x02\x01", 3, 62, 1, 0, 0, table_offset, 0, 64, 0, 0, 64, 4, 0)
    table = [struct.pack("<IIQQQQIIQQ", name, 1, flags, 0, at, size, 0, 0, 1, 0) for name, flags, at, size in sections]
    return b"".join([header, names, comment, *table])


class CodeSizeTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in PROGRAMS:
            self.build(name, code_kib=1000)
        self.assertEqual(self.check("--update").returncode, 0)

    def build(self, name: str, code_kib: int, data_kib: int = 1, compiler: str = "1.95.0") -> None:
        (self.directory / name).write_bytes(elf_file(code_kib, data_kib, compiler))

    def check(self, *options: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-B", "-m", "qa.code_size", "dev", str(self.directory), *options]
        command += ["--budgets", str(self.directory / "budgets.toml")]
        return subprocess.run(command, cwd=ROOT / "scripts", capture_output=True, text=True, check=False)

    def test_only_code_beyond_headroom_fails(self) -> None:
        self.build("quartet-broker", code_kib=1050, data_kib=5000)
        self.assertEqual(self.check().returncode, 0)
        self.build("quartet-broker", code_kib=1051)
        result = self.check()
        self.assertEqual(result.returncode, 1)
        self.assertRegex(result.stdout, "quartet-broker .* OVER BUDGET")

    def test_other_compiler_has_wider_limit(self) -> None:
        self.build("quartet", code_kib=1300, compiler="1.96.0")
        result = self.check()
        self.assertEqual(result.returncode, 0)
        self.assertIn("rustc 1.96.0", result.stdout)
        self.build("quartet", code_kib=1400, compiler="1.96.0")
        self.assertEqual(self.check().returncode, 1)

    def test_missing_or_foreign_program_is_named(self) -> None:
        (self.directory / "quartet-replica").write_text("#!/bin/sh\n")
        self.assertIn("quartet-replica is not a 64-bit", self.check().stderr)
        (self.directory / "quartet-replica").unlink()
        self.assertIn("quartet-replica", self.check().stderr)
