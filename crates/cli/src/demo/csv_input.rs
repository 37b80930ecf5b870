//! Reads the demo's input as spreadsheets and data tools write it.
//!
//! Accepts UTF-8 and UTF-16 with a byte order mark, Latin-1, any line ending, several delimiters,
//! title lines above the header and blank rows. Anything ambiguous is an error that names the line.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use csv::{Reader, ReaderBuilder, StringRecord, Trim};

const CARRIER: &str = "carrier";
const DELAY: &str = "dep_delay";

const DELIMITERS: [u8; 4] = *b",;\t|";
/// The header must be among this many rows at the start of the file.
const HEADER_SEARCH_ROWS: usize = 20;
/// Keeps a message well below the broker's size limit, even when JSON escapes every byte.
const MAX_ROW_BYTES: usize = 16 * 1024;
const MAX_COLUMNS: usize = 1_000;
/// A carrier is used as a message key and as part of a key in the store.
const MAX_CARRIER_BYTES: usize = 128;
/// About two years. Sums of such delays cannot overflow.
const MAX_DELAY_MINUTES: f64 = 1_000_000.0;
/// Spellings of a missing value, in lower case.
const MISSING: [&str; 10] = ["", "na", "n/a", "#n/a", "<na>", "nan", "null", "none", "nil", "\\n"];

/// Labels that spreadsheets give to a row of sums, as [`normalize`] spells them.
const SUMMARY_LABELS: [&str; 5] = ["total", "totals", "subtotal", "grandtotal", "sum"];

/// One validated row of the input.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) line: u64,
    pub(crate) carrier: String,
    /// In minutes; `None` for a cancelled flight.
    pub(crate) dep_delay: Option<i64>,
    /// The names and cells of the remaining columns.
    pub(crate) others: Vec<(String, String)>,
}

/// Parses the first `limit` rows.
pub(crate) fn parse(bytes: &[u8], limit: usize) -> anyhow::Result<Vec<Row>> {
    let text = decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n");
    ensure!(!text.trim().is_empty(), "the file is empty");
    let (header, mut reader) = find_header(&text)?;
    let mut rows = Vec::new();
    let mut record = StringRecord::new();
    while rows.len() < limit && reader.read_record(&mut record)? {
        let Location { line, source } = locate(&text, &record, &reader);
        // An unclosed quote swallows the rest of the file into one cell.
        if source.trim_end().contains('\n') && !source.matches('"').count().is_multiple_of(2) {
            bail!("line {line}: a quoted cell is not closed");
        }
        // Concatenated files repeat their header.
        if !record.iter().all(str::is_empty) && record != header.names {
            rows.push(header.row(&record, line)?);
        }
    }
    ensure!(!rows.is_empty(), "the file has a header but no flights");
    Ok(rows)
}

fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
        text.context("the file is not valid UTF-16; save it as CSV in UTF-8")
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => match std::str::from_utf8(rest) {
            Ok(text) => text.to_owned(),
            Err(_) => rest.iter().copied().map(char::from).collect(),
        },
    };
    ensure!(!text.contains('\0'), "the file contains binary data; save it as CSV in UTF-8");
    // DOS programs end a file with Ctrl-Z.
    Ok(text.trim_end_matches('\u{1a}').to_owned())
}

/// The position of a record in the file.
struct Location<'a> {
    /// The line on which it starts.
    line: u64,
    source: &'a str,
}

/// Locates the record that `reader` has just read.
fn locate<'a>(text: &'a str, record: &StringRecord, reader: &Reader<&[u8]>) -> Location<'a> {
    let line = record.position().map_or(1, csv::Position::line);
    let start = record.position().map_or(0, csv::Position::byte) as usize;
    let source = text.get(start..reader.position().byte() as usize).unwrap_or_default();
    // The position of a record includes the empty lines before it.
    let trimmed = source.trim_start_matches('\n');
    let empty_lines = source.len() - trimmed.len();
    Location { line: line + empty_lines as u64, source: trimmed }
}

struct Header {
    names: StringRecord,
    /// The number of columns, not counting unnamed ones at the end.
    width: usize,
    carrier: usize,
    delay: usize,
}

/// Tries each delimiter. Returns the header and a reader that is positioned after it.
fn find_header(text: &str) -> anyhow::Result<(Header, Reader<&[u8]>)> {
    let mut missing = format!("the columns `{CARRIER}` and `{DELAY}`");
    for delimiter in DELIMITERS {
        let mut reader = ReaderBuilder::new()
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true)
            .trim(Trim::All)
            .from_reader(text.as_bytes());
        let mut names = StringRecord::new();
        for _ in 0..HEADER_SEARCH_ROWS {
            if !reader.read_record(&mut names)? {
                break;
            }
            let line = locate(text, &names, &reader).line;
            match (column(&names, CARRIER, line)?, column(&names, DELAY, line)?) {
                (Some(carrier), Some(delay)) => {
                    check_size(&names, line)?;
                    let width =
                        names.len() - names.iter().rev().take_while(|name| name.is_empty()).count();
                    return Ok((Header { names, width, carrier, delay }, reader));
                }
                (Some(_), None) => missing = format!("the column `{DELAY}`"),
                (None, Some(_)) => missing = format!("the column `{CARRIER}`"),
                (None, None) => (),
            }
        }
    }
    let first = excerpt(text.trim_start().lines().next().unwrap_or_default());
    bail!("cannot find a header with {missing}; the file starts with `{first}`")
}

/// The index of a column, ignoring case, spaces and punctuation.
fn column(names: &StringRecord, expected: &str, line: u64) -> anyhow::Result<Option<usize>> {
    let mut found =
        names.iter().enumerate().filter(|(_, name)| normalize(name) == normalize(expected));
    let first = found.next().map(|(index, _)| index);
    ensure!(found.next().is_none(), "line {line}: the column `{expected}` appears more than once");
    Ok(first)
}

/// A name in lower case, without spaces and punctuation.
fn normalize(name: &str) -> String {
    name.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "")
}

/// A warning about the first two carriers that differ only in case, spaces or punctuation.
pub(crate) fn similar_carriers(rows: &[Row]) -> Option<String> {
    let mut spellings = BTreeMap::new();
    rows.iter().find_map(|Row { line, carrier, .. }| {
        let first = *spellings.entry(normalize(carrier)).or_insert(carrier);
        (first != carrier)
            .then(|| format!("line {line}: `{carrier}` and `{first}` count as different carriers"))
    })
}

fn check_size(record: &StringRecord, line: u64) -> anyhow::Result<()> {
    if record.as_slice().len() > MAX_ROW_BYTES || record.len() > MAX_COLUMNS {
        bail!("line {line}: a row may have at most {MAX_ROW_BYTES} bytes and {MAX_COLUMNS} cells");
    }
    Ok(())
}

impl Header {
    fn row(&self, record: &StringRecord, line: u64) -> anyhow::Result<Row> {
        check_size(record, line)?;
        let has_surplus = record.iter().skip(self.names.len()).any(|cell| !cell.is_empty());
        if record.len() < self.width || has_surplus {
            bail!(
                "line {line}: expected {} cells as in the header, found {}; a cell that contains \
                 the delimiter must be quoted",
                self.width,
                record.len()
            );
        }
        let invalid = |name: &str, index: usize, reason: String| {
            let column = index + 1;
            let value = excerpt(&record[index]);
            anyhow::anyhow!("line {line}, column {column} ({name}): `{value}` {reason}")
        };
        let carrier = carrier(&record[self.carrier])
            .map_err(|reason| invalid(CARRIER, self.carrier, reason))?;
        let dep_delay =
            delay(&record[self.delay]).map_err(|reason| invalid(DELAY, self.delay, reason))?;
        let others = self.names.iter().zip(record).enumerate();
        let others = others
            .filter(|(index, _)| ![self.carrier, self.delay].contains(index))
            .map(|(_, (name, cell))| (name.to_owned(), cell.to_owned()))
            .collect();
        Ok(Row { line, carrier, dep_delay, others })
    }
}

fn carrier(cell: &str) -> Result<String, String> {
    // After a delimiter and a space, the CSV reader keeps the quotes of a cell.
    let name = unquoted(cell);
    if name.is_empty() || name.len() > MAX_CARRIER_BYTES || name.contains(char::is_control) {
        return Err(format!(
            "is not a carrier: expected 1 to {MAX_CARRIER_BYTES} bytes without control characters"
        ));
    }
    if SUMMARY_LABELS.contains(&normalize(name).as_str()) {
        return Err("marks a summary row, not a flight; remove the row".to_owned());
    }
    Ok(name.to_owned())
}

fn unquoted(cell: &str) -> &str {
    cell.strip_prefix('"').and_then(|cell| cell.strip_suffix('"')).map_or(cell, str::trim)
}

fn delay(cell: &str) -> Result<Option<i64>, String> {
    let cell = unquoted(cell);
    if MISSING.contains(&cell.to_lowercase().as_str()) {
        return Ok(None);
    }
    let number = cell.replace(',', ".").replace('\u{2212}', "-");
    let Some(minutes) = number.parse::<f64>().ok().filter(|minutes| !minutes.is_nan()) else {
        return Err(
            "is not a number of minutes; use an empty cell or NA for a cancelled flight".to_owned()
        );
    };
    if let Some((whole, fraction)) = number.trim_start_matches(['+', '-']).split_once('.')
        && (1..=3).contains(&whole.len())
        && !whole.starts_with('0')
        && fraction.len() == 3
        && fraction.bytes().all(|byte| byte.is_ascii_digit())
    {
        return Err("is ambiguous: the separator may mark decimals or thousands; write whole \
                    minutes without a separator"
            .to_owned());
    }
    if minutes.abs() > MAX_DELAY_MINUTES {
        return Err(format!("is out of range: a delay is at most {MAX_DELAY_MINUTES} minutes"));
    }
    if minutes.fract() != 0.0 {
        return Err("is not a whole number of minutes".to_owned());
    }
    Ok(Some(minutes as i64))
}

/// Input as it appears in an error: shortened, with control characters escaped.
fn excerpt(text: &str) -> String {
    const MAX_CHARS: usize = 60;
    let escape =
        |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    let ellipsis = if text.chars().nth(MAX_CHARS).is_some() { "…" } else { "" };
    text.chars().take(MAX_CHARS).map(escape).collect::<String>() + ellipsis
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays(bytes: &[u8]) -> Vec<(String, Option<i64>)> {
        let rows = parse(bytes, usize::MAX).unwrap();
        rows.into_iter().map(|row| (row.carrier, row.dep_delay)).collect()
    }

    fn error(text: &str) -> String {
        parse(text.as_bytes(), usize::MAX).unwrap_err().to_string()
    }

    #[test]
    fn common_dialects_give_same_rows() {
        let expected = [("UA".to_owned(), Some(71)), ("09".to_owned(), None)];
        for text in [
            "carrier,dep_delay\nUA,71\n09,\n",
            "\u{feff}carrier,dep_delay\r\nUA,71.0\r\n09,NA",
            "carrier,dep_delay\rUA,7.1e1\r09,NaN\r",
            "\"carrier\",\"note\",\"dep_delay\"\n\"UA\",\"a,\n\"\"b\"\"\",\"71,0\"\n09,,null\n",
            "Flights, January\n\n Dep Delay ; CARRIER ;\n71,0; UA ;\n;;\n\nN/A;09;\n",
            "Carrier\tDepDelay\nUA\t+71\nCarrier\tDepDelay\n09\t\\N\n",
            "carrier, dep_delay\n \"UA\", \"71\"\n09, \n",
        ] {
            assert_eq!(delays(text.as_bytes()), expected, "{text:?}");
            let utf16 = [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes);
            assert_eq!(delays(&utf16.collect::<Vec<_>>()), expected, "{text:?}");
        }
        assert_eq!(delays(b"carrier,dep_delay\n\xdc,-1\n"), [("Ü".to_owned(), Some(-1))]);
    }

    #[test]
    fn unreadable_delay_error_names_line_column_and_value() {
        for value in ["late", "71 min", "71.5", "1.200", "-", "inf", "9223372036854775807", "-nan"]
        {
            let error = error(&format!("carrier,dep_delay\r\nUA,1\r\n\r\nUA,{value}\r\n"));
            let expected = format!("line 4, column 2 (dep_delay): `{value}` is ");
            assert!(error.starts_with(&expected), "{error}");
        }
    }

    #[test]
    fn malformed_file_error_names_cause() {
        let long = format!("carrier,dep_delay,note\nUA,1,{}", "x".repeat(MAX_ROW_BYTES));
        for (text, cause) in [
            (" \n", "empty"),
            ("PK\u{3}\u{4}\0", "binary"),
            ("carrier,dep_delay\n,\n", "no flights"),
            ("carrier,delay\nUA,1\n", "the column `dep_delay`"),
            ("carrier,dep_delay,Carrier\nUA,1,AA\n", "more than once"),
            ("carrier,dep_delay\nUA\n", "line 2: expected 2 cells"),
            ("carrier,dep_delay\nUA,71,0\n", "line 2: expected 2 cells"),
            ("carrier,dep_delay\n,1\n", "line 2, column 1 (carrier)"),
            ("carrier,dep_delay,note\nUA,1,\"a\nUA,2,b\n", "line 2: a quoted cell is not closed"),
            ("carrier,dep_delay\nUA,1\nTotal:,1\n", "line 3, column 1 (carrier): `Total:` marks"),
            (&long, "line 2: a row may have at most"),
        ] {
            assert!(error(text).contains(cause), "{}", error(text));
        }
    }

    #[test]
    fn carriers_differing_in_case_cause_warning() {
        let rows = parse(b"carrier,dep_delay\nUA,1\nAA,1\nUA,1\nua,1\n", 9).unwrap();
        assert_eq!(similar_carriers(&rows[..3]), None);
        let warning = similar_carriers(&rows).unwrap();
        assert_eq!(warning, "line 5: `ua` and `UA` count as different carriers");
    }

    #[test]
    fn rows_beyond_limit_are_not_parsed() {
        assert_eq!(parse(b"carrier,dep_delay\nUA,1\nUA,late\n", 1).unwrap().len(), 1);
    }
}
