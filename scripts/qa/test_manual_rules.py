"""Tests the rules for the pages of the manual."""

import tempfile
import unittest
from pathlib import Path

from qa.examples import rules

GUIDE = "docs/guides/queues.md"
INDEX_TEXT = "[a](guides/queues.md) [b](operations/upgrades.md) [c](benchmarks.md) [d](design/storage.md#files)"


def count_violations(name: str, text: str) -> int:
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        for file, content in {rules.INDEX: INDEX_TEXT, name: text}.items():
            (root / file).parent.mkdir(parents=True, exist_ok=True)
            (root / file).write_text(content, encoding="utf-8")
        return len(rules.violations(root / name, root))


class RulesTest(unittest.TestCase):
    def test_preview_is_accepted_only_in_one_section_of_upgrade_page(self) -> None:
        section = "## From the 0.1.0 preview\n\n### Rollback\n\nThe preview cannot read it.\n"
        self.assertEqual(count_violations(rules.UPGRADES, section), 0)
        self.assertEqual(count_violations(rules.UPGRADES, f"The preview differs.\n\n{section}"), 1)
        self.assertEqual(count_violations(GUIDE, "Clients of the 0.1.0\npreview reject it."), 1)
        self.assertEqual(count_violations(GUIDE, "The preview of a value has 100 bytes."), 0)

    def test_test_script_is_reported_only_in_pages_for_users(self) -> None:
        for text in ("`scripts/test-kafka` tests it.", "Run `.ci/run`.", "`cargo test -p messaging` measures it."):
            self.assertEqual(count_violations(GUIDE, text), 1, text)
            self.assertEqual(count_violations("docs/design/storage.md", text), 0, text)
            self.assertEqual(count_violations("TESTING.md", text), 0, text)
        self.assertEqual(count_violations(GUIDE, "Start `scripts/jaeger` and `scripts/demo`."), 0)

    def test_targets_on_benchmarks_page_are_reported(self) -> None:
        self.assertEqual(count_violations(rules.BENCHMARKS, "| Rate | Target |"), 1)
        self.assertEqual(count_violations(rules.BENCHMARKS, "The rate is **missed**."), 1)
        self.assertEqual(count_violations(rules.BENCHMARKS, "| Rate | p99 |"), 0)

    def test_page_without_link_in_index_is_reported(self) -> None:
        self.assertEqual(count_violations("docs/guides/new.md", "# New"), 1)
        self.assertEqual(count_violations(GUIDE, "# Queues"), 0)
