//! Output as tables or JSON. Data goes to stdout, diagnostics to stderr.
//!
//! **Invariant:** all output passes through this module, which escapes control characters for a
//! terminal.

use std::fmt;
use std::io::Write;

use comfy_table::presets;
use serde::Serialize;

use crate::stdout;
use crate::terminal::{safe_for, single_line};

/// Like `println!`, but a write error fails the command when it ends, and a closed pipe is ignored.
#[macro_export]
macro_rules! say {
    ($($text:tt)*) => { $crate::output::line(format_args!($($text)*)) };
}
pub use say;

/// Like `eprintln!`, but ignores write errors instead of panicking.
#[macro_export]
macro_rules! note {
    ($($text:tt)*) => { $crate::output::aside(format_args!($($text)*)) };
}
pub use note;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Human-readable tables and text.
    Table,
    /// JSON; commands that follow a stream print one document per line.
    Json,
}

impl Output {
    /// Prints `value` as pretty-printed JSON.
    pub fn json<T: Serialize>(self, value: &T) -> anyhow::Result<()> {
        say!("{}", serde_json::to_string_pretty(value)?);
        Ok(())
    }
}

/// Writes a line to stdout. Implements [`say!`].
pub fn line(text: fmt::Arguments<'_>) {
    bytes(format!("{text}\n").as_bytes());
}

/// Writes a line to stderr. Implements [`note!`].
pub fn aside(text: fmt::Arguments<'_>) {
    let mut stderr = std::io::stderr();
    let line = format!("{text}\n");
    let line = safe_for(&stderr, line.as_bytes());
    let _ = stderr.write_all(&line);
}

/// Prints one event of a stream. On a terminal, its line breaks are escaped as well.
pub(crate) fn event(text: &str) {
    say!("{}", single_line(text.to_owned()));
}

/// Writes to stdout, byte for byte unless it is a terminal.
pub(crate) fn bytes(bytes: &[u8]) {
    stdout::write(&safe_for(&std::io::stdout(), bytes));
}

/// Moves the cursor to the top and clears the screen.
pub(crate) fn clear_screen() {
    stdout::write(b"\x1b[H\x1b[J");
}

/// Prints the help, the version or the usage error with which clap has ended, and exits.
pub fn exit_with_usage(error: &clap::Error) -> ! {
    let printed = error.print();
    if !error.use_stderr() {
        stdout::record(printed);
    }
    std::process::exit(if stdout::report_failure() { 1 } else { error.exit_code() })
}

/// Formats a number with its noun: `1 key`, `2 keys`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// A table without borders, so that tools such as `awk` can parse it.
pub struct Table(comfy_table::Table);

impl Table {
    pub fn new<const N: usize>(header: [&str; N]) -> Self {
        Self::with_header(header.to_vec())
    }

    fn with_header(header: Vec<&str>) -> Self {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING).set_header(header);
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        Self(table)
    }

    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        // Escaped first, so that the column widths include the escapes.
        self.0.add_row(cells.map(single_line));
    }

    pub fn print(&self) {
        let lines: Vec<_> = self.0.lines().map(|line| line.trim_end().to_owned()).collect();
        say!("{}", lines.join("\n"));
    }

    /// Right-aligns a column.
    pub fn right(&mut self, column: usize) {
        if let Some(column) = self.0.column_mut(column) {
            column.set_cell_alignment(comfy_table::CellAlignment::Right);
        }
    }
}

/// Builds a [`Table`] with one row per item, column by column.
#[must_use]
pub(crate) struct Listing<'a, T> {
    items: &'a [T],
    header: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

impl<'a, T> Listing<'a, T> {
    pub(crate) fn of(items: &'a [T]) -> Self {
        Self { items, header: Vec::new(), rows: vec![Vec::new(); items.len()] }
    }

    pub(crate) fn column<C: ToString>(
        mut self,
        name: &'static str,
        cell: impl Fn(&'a T) -> C,
    ) -> Self {
        self.header.push(name);
        for (row, item) in self.rows.iter_mut().zip(self.items) {
            row.push(single_line(cell(item).to_string()));
        }
        self
    }

    pub(crate) fn print(self) {
        let mut table = Table::with_header(self.header);
        table.0.add_rows(self.rows);
        table.print();
    }
}
