"""Tests the checks of the links to the manual, from its pages and from the programs."""

import tempfile
import unittest
from pathlib import Path

from qa.examples import links, program_links

PAGES = {
    "docs/new.md": "# New\n\n## Full disk\n",
    "docs/old.md": "# Old\n\nThis page has moved to [New](new.md).\n",
}


class LinksTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in PAGES.items():
            self.write(name, text)

    def write(self, name: str, text: str) -> Path:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        return path

    def test_page_may_link_only_to_current_pages_and_headings(self) -> None:
        for link, failures in {"new.md#full-disk": 0, "new.md#other": 1, "missing.md": 1, "old.md": 1}.items():
            self.assertEqual(len(links.broken(self.write("docs/page.md", f"[a]({link})"))), failures, link)

    def test_program_may_link_only_to_current_pages_and_headings(self) -> None:
        for link, failures in {"new.md#full-disk": 0, "new.md#other": 1, "missing.md": 1, "old.md": 1}.items():
            self.write("crates/cli/src/main.rs", f'bail!("the disk is full; see docs/{link}.");')
            self.write("deploy/rules.yml", f"description: See docs/{link}.")
            self.assertEqual(len(program_links.violations(self.root, ["docs/old.md"])), 2 * failures, link)

    def test_released_link_needs_its_page_and_heading(self) -> None:
        for link, failures in {"new.md#full-disk": 0, "old.md#full-disk": 1, "missing.md": 1}.items():
            self.assertEqual(len(program_links.violations(self.root, ["docs/old.md", f"docs/{link}"])), failures, link)

    def test_broken_pointer_page_outside_manual_is_reported(self) -> None:
        self.write("deploy/README.md", "# Old\n\nThis page has moved to [New](../docs/missing.md).\n")
        self.assertEqual(len(program_links.violations(self.root, ["docs/old.md", "deploy/README.md"])), 1)

    def test_pointer_page_that_no_release_needs_is_reported(self) -> None:
        self.assertEqual(len(program_links.violations(self.root, [])), 1)
