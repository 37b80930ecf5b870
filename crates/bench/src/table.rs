//! Result tables and cell formatting.

use cli::output::{Table, say};

/// Prints a title and a table, or nothing if there are no rows. Each cell is paired with its column
/// header. The columns in `text_columns` are left-aligned, all others right-aligned.
pub(crate) fn print<const N: usize>(
    title: &str,
    text_columns: &[usize],
    rows: impl IntoIterator<Item = [(&'static str, String); N]>,
) {
    let mut rows = rows.into_iter().peekable();
    let Some(first) = rows.peek() else { return };
    let mut table = Table::new(first.each_ref().map(|(header, _)| *header));
    rows.for_each(|row| table.row(row.map(|(_, cell)| cell)));
    (0..N).filter(|column| !text_columns.contains(column)).for_each(|column| table.right(column));
    say!("\n{title}");
    table.print();
}

/// Prints the first error of a measurement, if it had one.
pub(crate) fn print_error(prefix: &str, first_error: Option<&str>) {
    if let Some(error) = first_error {
        say!("{prefix}first error: {error}");
    }
}

/// Formats a value with `digits` decimal places, or as an empty cell if it is absent.
pub(crate) fn optional(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(String::new, |value| format!("{value:.digits$}"))
}

pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
