"""Tests of the check that implementation crates gain no public items."""

import subprocess
import tempfile
import unittest
from pathlib import Path

from qa import ROOT, public_items
from qa.libraries import is_internal_crate
from qa.released_items import record, violations

MARK = "/// This item is internal to Quartet.\n#[doc(hidden)]\n"
INTERNAL_CRATE = "//! This crate is internal to Quartet, so any release may change its items.\n"

# Each `@PLACE@` is a position at which a test adds code.
RELEASE = {
    "lib.rs": "mod log; pub mod queue; pub use log::{Log, Offset as Position}; @root@",
    "log.rs": """
        pub struct Log<T> { pub entries: Map<u8, T>, size: u64, @field@ }
        pub struct Offset(pub u64, @tuple@);
        impl<T: Fn() -> u8> Log<T> where T: Send { pub fn open() { let _ = ('{', "}"); } @method@ }
        @private@
    """,
    "queue/mod.rs": """
        mod apply;
        pub enum State { Open = 1 << 2, Closed { at: u64, @variant_field@ }, @variant@ }
        pub trait Store { fn read(&self); @trait@ }
        pub const VERSION: u8 = 1;
        identifier!(Id);
        @module@
    """,
    "queue/apply.rs": "use super::*; impl State { @distant_method@ } impl Id { @generated@ }",
}

ADDITIONS = [
    ("root", "pub struct Extra { pub size: u8 }", "Extra"),
    ("root", "pub enum Extra { First }", "Extra"),
    ("root", "pub trait Extra {}", "Extra"),
    ("root", "pub type Extra = u8;", "Extra"),
    ("root", "pub static EXTRA: u8 = 1;", "EXTRA"),
    ("root", "#[must_use]\npub async fn extra() {}", "extra"),
    ("root", "pub mod extra { pub fn inner() {} }", "extra"),
    ("root", "pub const VERSION: u8 = 2;", "VERSION"),
    ("root", "pub use queue::State;", "State"),
    ("root", "pub use log::Log as Journal;", "Journal"),
    ("root", "pub use bytes::Bytes;", "Bytes"),
    ("root", "pub use bytes::*;", "bytes::*"),
    ("private", "#[macro_export]\nmacro_rules! extra { () => {}; }", "extra!"),
    ("module", "pub const fn extra() {}", "queue::extra"),
    ("field", "pub extra: u8,", "Log::extra"),
    ("tuple", "pub u8", "Position::1"),
    ("method", "pub fn extra(&self) {}", "Log::extra"),
    ("method", "pub const EXTRA: u8 = 1;", "Log::EXTRA"),
    ("distant_method", "pub fn open() {}", "queue::State::open"),
    ("generated", "pub fn extra() {}", "Id::extra"),
    ("variant", "Extra(u8),", "queue::State::Extra"),
    ("variant_field", "extra: u8,", "queue::State::Closed::extra"),
    ("trait", "fn extra(&self) {}", "queue::Store::extra"),
]


class WorkspaceTest(unittest.TestCase):
    def setUp(self) -> None:
        self.workspace = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def write_crate(self, folder: str, files: dict[str, str]) -> Path:
        crate = self.workspace / folder
        for path, text in files.items():
            file = crate / "src" / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
        (crate / "Cargo.toml").write_text(f'[package]\nname = "{crate.name}"\n')
        return crate


class NewItemTest(WorkspaceTest):
    def setUp(self) -> None:
        super().setUp()
        self.write_storage()
        self.record = record(self.workspace)

    def write_storage(self, **additions: str) -> None:
        files = {}
        for path, template in RELEASE.items():
            parts = template.split("@")
            parts[1::2] = ["\n" + additions.get(place, "") + "\n" for place in parts[1::2]]
            files[path] = "".join(parts)
        self.write_crate("crates/storage", files)

    def errors(self) -> list[str]:
        return list(violations(self.workspace, self.record))

    def assert_rejected(self, path: str) -> None:
        (error,) = self.errors()
        self.assertIn(f"`storage::{path}` is a new public item", error)

    def test_release_is_accepted(self) -> None:
        self.assertEqual(self.errors(), [])

    def test_each_kind_of_new_item_is_rejected_unless_hidden_and_marked(self) -> None:
        for place, code, path in ADDITIONS:
            with self.subTest(code):
                for incomplete_mark in ["", *MARK.splitlines(keepends=True)]:
                    self.write_storage(**{place: incomplete_mark + code})
                    self.assert_rejected(path)
                self.write_storage(**{place: MARK + code})
                self.assertEqual(self.errors(), [])

    def test_error_names_file_and_line(self) -> None:
        self.write_storage(root="\npub fn extra() {}")
        self.assertEqual(self.errors(), ["crates/storage/src/lib.rs:3: `storage::extra` is a new public item"])

    def test_mark_does_not_cover_next_item(self) -> None:
        self.write_storage(method=MARK + "pub fn first() {}\npub fn second() {}")
        self.assert_rejected("Log::second")

    def test_item_within_macro_invocation_is_rejected(self) -> None:
        self.write_storage(root="facades! { pub struct Extra => Settings { pub size: u8, } }")
        self.assert_rejected("Extra")

    def test_glob_export_is_followed(self) -> None:
        self.write_storage(root="mod extra { pub fn first() {} fn second() {} } pub use extra::*;")
        self.assert_rejected("first")

    def test_code_without_public_path_is_accepted(self) -> None:
        for place, code in [
            ("root", "pub(crate) struct Extra { pub size: u8 }"),
            ("root", "#[cfg(test)]\npub mod tests { pub fn extra() {} }"),
            ("root", '// pub fn first() {}\nconst TEXT: &str = r#"; pub fn second() {" "#;'),
            ("field", "pub(super) extra: Map<u8, u8>,"),
            ("method", "pub(crate) fn extra() {}"),
            ("private", "impl Display for Offset { fn fmt(&self) {} }"),
        ]:
            with self.subTest(code):
                self.write_storage(**{place: code})
                self.assertEqual(self.errors(), [])

    def test_internal_module_must_be_hidden_and_only_export(self) -> None:
        declaration = "pub struct Extra { pub size: u8 } impl Extra { pub fn new() {} }"
        module = "pub mod internal { pub use crate::log::Extra; }"
        self.write_storage(private=declaration, root=f"#[doc(hidden)]\n{module}")
        self.assertEqual(self.errors(), [])
        self.write_storage(private=declaration, root=module)
        self.assert_rejected("internal")
        self.write_storage(private=declaration, root=f"#[doc(hidden)]\n{module} pub use log::Extra;")
        self.assert_rejected("Extra")

    def test_marked_declaration_covers_its_reexport_and_methods(self) -> None:
        declaration = MARK + "pub struct Extra; impl Extra { pub fn new() {} }"
        self.write_storage(private=declaration, root="pub use log::Extra;")
        self.assertEqual(self.errors(), [])

    def test_module_may_have_marker_in_its_own_file(self) -> None:
        self.write_storage(root="#[doc(hidden)]\npub mod extra;")
        self.write_crate("crates/storage", {"extra.rs": "//! This module is internal\n//! to Quartet.\npub fn a() {}"})
        self.assertEqual(self.errors(), [])

    def test_released_items_may_move_to_other_files(self) -> None:
        files = {
            "lib.rs": "mod wal; pub use wal::Log;",
            "wal/mod.rs": "mod open; mod types; pub use self::types::Log;",
            "wal/types.rs": "pub struct Log { pub entries: u8 }",
            "wal/open.rs": "impl crate::wal::Log { pub fn open() {} }",
        }
        self.write_crate("crates/storage", files)
        self.assertEqual(self.errors(), [])

    def test_release_does_not_freeze_marked_item(self) -> None:
        self.write_storage(root=MARK + "pub fn extra() {}")
        self.record = record(self.workspace)
        self.write_storage(root="pub fn extra() {}")
        self.assert_rejected("extra")

    def test_only_listed_or_internal_crates_may_grow(self) -> None:
        for name in ("api", "client", "resilience", "telemetry"):
            self.write_crate(f"crates/{name}", {"lib.rs": "pub fn extra() {}"})
        for folder in ("crates/extra", "services/extra", "services/broker/extra"):
            with self.subTest(folder):
                root_module = self.write_crate(folder, {"lib.rs": "pub fn run() {}"}) / "src/lib.rs"
                (error,) = self.errors()
                self.assertIn("`extra::run` is a new public item", error)
                root_module.write_text(INTERNAL_CRATE + "pub fn run() {}")
                self.assertEqual(self.errors(), [])
                root_module.unlink()

    def test_released_crate_cannot_become_internal(self) -> None:
        self.write_storage(root=INTERNAL_CRATE)
        (error,) = self.errors()
        self.assertIn("storage: a release made this crate public", error)


class InternalCrateTest(WorkspaceTest):
    def test_semver_step_recognizes_same_crates(self) -> None:
        for folder, library, docs, expected in [
            ("crates/mutex", "mutex", INTERNAL_CRATE, True),
            ("crates/seeded-libc", "seeded_libc", INTERNAL_CRATE, True),
            ("services/broker/core", "broker_core", INTERNAL_CRATE, True),
            ("services/broker/http", "broker_http", "//! This crate is internal to the broker. Its items", True),
            ("services/broker/nats", "broker_nats", "", False),
            ("services/broker", "broker", "", False),
            ("crates/raft-node", "raft_node", "//! This module is internal to Quartet.", False),
        ]:
            with self.subTest(folder):
                crate = self.write_crate(folder, {"lib.rs": f"//! A summary.\n//!\n{docs}"})
                script = 'source .ci/semver.sh && if is_internal "$@"; then echo True; else echo False; fi'
                command = ["bash", "-c", script, "bash", str(self.workspace), library]
                answer = subprocess.check_output(command, cwd=ROOT, text=True)
                self.assertEqual(answer.strip(), str(expected))
                self.assertEqual(is_internal_crate(crate), expected)

    def test_exhaustive_type_is_accepted_only_in_internal_crate(self) -> None:
        self.write_crate("crates/runtime", {"lib.rs": INTERNAL_CRATE + "pub enum Link { Up }"})
        self.write_crate("crates/storage", {"lib.rs": "pub enum Link { Up }"})
        (error,) = public_items.workspace_violations(self.workspace, {})
        self.assertIn("storage: the new public type `Link` cannot grow", error)
