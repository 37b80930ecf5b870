"""Tests the rules for the pages of the manual."""

import tempfile
import unittest
from pathlib import Path

from qa.examples import rules

TASK_PAGE = "docs/patterns/queues.md"
DESIGN_PAGE = "docs/design/storage.md"
INDEXES = {
    rules.INDEX: "[a](patterns/queues.md) [b](benchmarks.md) [c](reference/README.md) [d](design/README.md)",
    "docs/reference/README.md": "[a](operations/older-releases.md) [b](broker/queues.md#options)",
    "docs/design/README.md": "[a](storage.md)",
}


def count_violations(name: str, text: str) -> int:
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        for file, content in (INDEXES | {name: text}).items():
            (root / file).parent.mkdir(parents=True, exist_ok=True)
            (root / file).write_text(content, encoding="utf-8")
        return len(rules.violations(root / name, root))


class RulesTest(unittest.TestCase):
    def test_preview_is_accepted_only_on_page_of_older_releases(self) -> None:
        section = "## From the 0.1.0 preview\n\n### Rollback\n\nThe preview cannot read it.\n"
        self.assertEqual(count_violations(rules.OLDER_RELEASES, section), 0)
        self.assertEqual(count_violations(TASK_PAGE, section), 1)
        self.assertEqual(count_violations(TASK_PAGE, "Clients of the 0.1.0\npreview reject it."), 1)
        self.assertEqual(count_violations(TASK_PAGE, "The preview of a value has 100 bytes."), 0)

    def test_test_script_is_reported_only_in_pages_for_users(self) -> None:
        for text in ("`scripts/test-kafka` tests it.", "Run `.ci/run`.", "`cargo test -p messaging` measures it."):
            self.assertEqual(count_violations(TASK_PAGE, text), 1, text)
            self.assertEqual(count_violations(DESIGN_PAGE, text), 0, text)
            self.assertEqual(count_violations("TESTING.md", text), 0, text)
        self.assertEqual(count_violations(TASK_PAGE, "Start `scripts/jaeger` and `scripts/demo`."), 0)

    def test_shell_function_is_reported_in_pages_for_users(self) -> None:
        for text in (
            '```console\n$ api() { curl "$@"; }\n```\n',
            "```console\n$ cd data && start () (\n    quartet up)\n```\n",
            "```sh\nfunction wait_for_node {\n    sleep 1\n}\n```\n",
            '<!-- run: retry() { curl "$@"; } -->\n',
        ):
            self.assertEqual(count_violations(TASK_PAGE, text), 1, text)
            self.assertEqual(count_violations("README.md", text), 1, text)
            self.assertEqual(count_violations(DESIGN_PAGE, text), 0, text)

    def test_functions_of_other_languages_are_accepted(self) -> None:
        for text in (
            "```console\n$ cat > app.js <<'EOF'\nfunction main() {\n}\nEOF\n$ node app.js\n```\n",
            "```js\nfunction main() {\n}\n```\n",
            "```console\n$ curl --retry 10 --retry-all-errors localhost:7070/readyz\n```\n",
        ):
            self.assertEqual(count_violations(TASK_PAGE, text), 0, text)

    def test_targets_on_benchmarks_page_are_reported(self) -> None:
        self.assertEqual(count_violations(rules.BENCHMARKS, "| Rate | Target |"), 1)
        self.assertEqual(count_violations(rules.BENCHMARKS, "The rate is **missed**."), 1)
        self.assertEqual(count_violations(rules.BENCHMARKS, "| Rate | p99 |"), 0)

    def test_page_without_link_in_its_index_is_reported(self) -> None:
        for name in ("docs/patterns/new.md", "docs/reference/broker/new.md", "docs/design/new.md"):
            self.assertEqual(count_violations(name, "# New"), 1, name)
        for name in (TASK_PAGE, DESIGN_PAGE, "docs/reference/broker/queues.md", "docs/design/README.md"):
            self.assertEqual(count_violations(name, "# Listed"), 0, name)

    def test_pointer_page_needs_no_link_in_index(self) -> None:
        self.assertEqual(count_violations("docs/guides/old.md", "# Old\n\nThis page has moved to [New](new.md).\n"), 0)

    def test_table_of_contents_lists_no_reference_page_or_design_note(self) -> None:
        self.assertEqual(count_violations(rules.INDEX, INDEXES[rules.INDEX]), 0)
        self.assertEqual(count_violations(rules.INDEX, "[a](design/storage.md) [b](reference/broker/queues.md)"), 2)
