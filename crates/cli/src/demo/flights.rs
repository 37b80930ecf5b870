//! Loads the input and turns each row into a message.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::csv_input::{self, Row};

/// Every flight that left New York in the first week of January 2013: see `data/README.md`.
const EMBEDDED: &[u8] = include_bytes!("../../data/flights-2013-01.csv");

/// The input is held in memory.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// A departure this late, in minutes, becomes a job.
pub(crate) const LATE_MINUTES: i64 = 60;

/// The message that is published for one row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Flight {
    /// Line in the input file. It is unique, so it serves as the idempotency key.
    pub(crate) line: u64,
    pub(crate) carrier: String,
    /// Sequence number within the carrier, from 0. The workers deduplicate by it.
    pub(crate) number: u64,
    /// Departure delay in minutes, negative if early. `None` for a cancelled flight.
    pub(crate) dep_delay: Option<i64>,
    /// The other columns, nested so that their names cannot collide with the fields above.
    pub(crate) columns: Map<String, Value>,
}

impl Flight {
    pub(crate) fn cancelled(&self) -> bool {
        self.dep_delay.is_none()
    }

    /// Returns the delay if it is at least [`LATE_MINUTES`].
    pub(crate) fn late(&self) -> Option<i64> {
        self.dep_delay.filter(|&minutes| minutes >= LATE_MINUTES)
    }
}

/// Reads the first `rows` rows of `file`, or of the built-in data.
pub(crate) fn load(file: Option<&Path>, rows: Option<u64>) -> anyhow::Result<Vec<Row>> {
    let limit = rows.and_then(|rows| usize::try_from(rows).ok()).unwrap_or(usize::MAX);
    let Some(path) = file else { return csv_input::parse(EMBEDDED, limit) };
    let read = || {
        let mut bytes = Vec::new();
        let length = File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        ensure!(length as u64 <= MAX_FILE_BYTES, "the file exceeds {} MiB", MAX_FILE_BYTES >> 20);
        csv_input::parse(&bytes, limit)
    };
    read().with_context(|| format!("cannot read {}", path.display()))
}

/// Builds one message per row.
pub(crate) fn messages(rows: Vec<Row>) -> Vec<Flight> {
    let mut numbers: BTreeMap<String, u64> = BTreeMap::new();
    let flight = |Row { line, carrier, dep_delay, others }| {
        let next = numbers.entry(carrier.clone()).or_default();
        let number = std::mem::replace(next, *next + 1);
        let columns = others.into_iter().map(|(name, cell)| (name, value(&cell))).collect();
        Flight { line, carrier, number, dep_delay, columns }
    };
    rows.into_iter().map(flight).collect()
}

/// Converts a cell to JSON: an integer, `null` if it is empty or `NA`, or else a string.
fn value(cell: &str) -> Value {
    match cell.parse::<i64>() {
        Ok(number) => Value::from(number),
        Err(_) if cell.is_empty() || cell == "NA" => Value::Null,
        Err(_) => Value::from(cell),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_row_is_parsed() {
        assert_eq!(load(None, None).unwrap().len(), 6_099);
    }

    #[test]
    fn flight_with_colliding_column_name_survives_round_trip() {
        let rows = csv_input::parse(b"carrier,dep_delay,number\nUA,75,x\nUA,,y\n", 9).unwrap();
        let flights = messages(rows);
        let bytes = serde_json::to_vec(&flights[0]).unwrap();
        assert_eq!(serde_json::from_slice::<Flight>(&bytes).unwrap(), flights[0]);
        assert_eq!(flights[0].late(), Some(75));
        assert_eq!((flights[1].number, flights[1].cancelled()), (1, true));
    }
}
