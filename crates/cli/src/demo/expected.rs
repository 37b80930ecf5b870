//! The expected totals: one pass over the input rows that shares no code with the messages, the
//! workers or the services.

use std::collections::BTreeMap;

use super::csv_input::Row;

/// The totals of one carrier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) flights: u64,
    pub(crate) cancelled: u64,
    /// Departures an hour late or more.
    pub(crate) late: u64,
    /// The sum of their delays.
    pub(crate) late_minutes: i64,
}

pub(crate) fn totals(rows: &[Row]) -> BTreeMap<String, Totals> {
    let mut totals: BTreeMap<String, Totals> = BTreeMap::new();
    for row in rows {
        let carrier = totals.entry(row.carrier.clone()).or_default();
        carrier.flights += 1;
        match row.dep_delay {
            None => carrier.cancelled += 1,
            Some(minutes) if minutes > 59 => {
                carrier.late += 1;
                carrier.late_minutes += minutes;
            }
            Some(_) => (),
        }
    }
    totals
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::{csv_input, flights};

    #[test]
    fn delay_counts_as_late_from_60_minutes() {
        let rows = csv_input::parse(b"dep_delay,carrier\n60,UA\n59,UA\n,UA\n-3,AA\n", 10).unwrap();
        let totals = totals(&rows);
        let united = Totals { flights: 3, cancelled: 1, late: 1, late_minutes: 60 };
        assert_eq!(totals["UA"], united);
        assert_eq!(totals["AA"], Totals { flights: 1, ..Totals::default() });
    }

    /// The demo's two sides share the CSV reader, so these figures were computed without it.
    #[test]
    fn built_in_data_gives_known_totals() {
        let totals = totals(&flights::load(None, None).unwrap());
        assert_eq!(
            totals["UA"],
            Totals { flights: 1067, cancelled: 3, late: 37, late_minutes: 4593 }
        );
    }
}
