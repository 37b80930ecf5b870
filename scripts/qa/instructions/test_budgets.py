"""Tests of the comparison with the budgets. `scripts/test` runs them."""

import io
import tempfile
import unittest
from collections import Counter
from contextlib import redirect_stdout
from pathlib import Path

from .__main__ import Measurement, report
from .budgets import COMMITTED_FILE, Budgets, Toolchain, Verdict, compare, with_headroom
from .callgrind import Costs
from .measure import COUNTED_REQUESTS
from .paths import PATHS

X86 = Toolchain("x86_64", "rustc 1.95.0")
ARM = Toolchain("aarch64", "rustc 1.95.0")


def run_report(counts: dict[str, int], toolchain: Toolchain = X86) -> tuple[int, str]:
    """Returns the exit status and the output for budgets of 1,000 instructions."""
    measurements = {
        name: Measurement(Costs(Counter(main=count * COUNTED_REQUESTS)), None) for name, count in counts.items()
    }
    with redirect_stdout(io.StringIO()) as output:
        status = report(measurements, Budgets(X86, {"gateway": 1000, "publish": 1000}), toolchain)
    return status, output.getvalue()


class ComparisonTest(unittest.TestCase):
    def test_verdict_changes_at_budget_and_at_10_percent_slack(self) -> None:
        self.assertEqual(compare(1000, 999), Verdict.EXCEEDED)
        self.assertEqual(compare(1000, 1000), Verdict.WITHIN)
        self.assertEqual(compare(1000, 1100), Verdict.WITHIN)
        self.assertEqual(compare(1000, 1101), Verdict.LOOSE)

    def test_one_path_over_budget_fails(self) -> None:
        status, output = run_report({"gateway": 1001, "publish": 1000})
        self.assertEqual(status, 1)
        self.assertRegex(output, r"gateway .* OVER BUDGET\npublish .* ok\n")

    def test_path_without_budget_fails(self) -> None:
        self.assertEqual(run_report({"replica-put": 1})[0], 1)

    def test_loose_budget_is_reported_and_passes(self) -> None:
        status, output = run_report({"gateway": 500})
        self.assertEqual(status, 0)
        self.assertIn("too loose", output)

    def test_other_toolchain_is_reported_and_still_checked(self) -> None:
        status, output = run_report({"gateway": 1001}, ARM)
        self.assertEqual(status, 1)
        self.assertRegex(output, "budgets are for rustc 1.95.0 on x86_64.* rustc 1.95.0 on aarch64")
        self.assertNotIn("not comparable", run_report({"gateway": 1001})[1])


class BudgetFileTest(unittest.TestCase):
    def setUp(self) -> None:
        self.file = Path(self.enterContext(tempfile.TemporaryDirectory())) / "budgets.toml"

    def test_committed_file_covers_every_path(self) -> None:
        self.assertEqual(set(Budgets.load(COMMITTED_FILE).instructions), set(PATHS))

    def test_update_adds_headroom_and_keeps_other_paths(self) -> None:
        Budgets(X86, {"gateway": 1, "publish": 2}).updated(X86, {"publish": 20_000}).save(self.file)
        self.assertEqual(Budgets.load(self.file), Budgets(X86, {"gateway": 1, "publish": 21_000}))

    def test_update_drops_budgets_of_other_toolchain(self) -> None:
        updated = Budgets(X86, {"gateway": 1}).updated(ARM, {"publish": 20_000})
        self.assertEqual(updated, Budgets(ARM, {"publish": 21_000}))

    def test_updated_budget_is_neither_exceeded_nor_loose(self) -> None:
        for count in range(5000, 100_000, 997):
            self.assertEqual(compare(count, with_headroom(count)), Verdict.WITHIN)

    def test_invalid_file_is_rejected_with_its_name(self) -> None:
        start = 'architecture = "a"\ncompiler = "c"\n'
        for text in ("[", start, f"{start}instructions = 1", f'{start}instructions.gateway = "1"'):
            self.file.write_text(text)
            with self.subTest(text), self.assertRaisesRegex(ValueError, "budgets.toml"):
                Budgets.load(self.file)
