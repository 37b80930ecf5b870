//! History checker for serializable (possibly stale) reads.
//!
//! A node serves such a read from its own applied state. The result may be stale, but must match a
//! state that existed and must not come from the future. Reads are also monotonic within one
//! incarnation of a process.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::watch::Event;

/// The key range of a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Keys {
    /// One key.
    One(String),
    /// All keys with this prefix.
    Prefix(String),
}

/// A read that one node served locally.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// The client, for error messages.
    pub process: u64,
    /// The node that served the read.
    pub node: u64,
    /// The incarnation of that node's process, or `None` if the read overlapped a restart.
    #[doc(alias = "incarnation")]
    pub life: Option<u64>,
    /// The time of the request.
    pub call: u64,
    /// The time of the response, on the same clock.
    #[serde(rename = "return")]
    pub returned: u64,
    /// The requested keys.
    pub keys: Keys,
    /// The revision that the node reported.
    pub revision: u64,
    /// The result: each key with its value and modification revision.
    pub found: BTreeMap<String, (String, u64)>,
}

/// A violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The read returned a revision whose write had not been requested yet.
    Future {
        /// The offending read.
        read: Box<Read>,
        /// The revision, and the time at which its write was requested.
        unborn: (u64, u64),
    },
    /// The result differs from the state at the reported revision, or that revision never existed.
    NeverHappened {
        /// The offending read.
        read: Box<Read>,
        /// The actual state at that revision.
        held: BTreeMap<String, (String, u64)>,
    },
    /// The same incarnation had already returned a newer revision before this read started.
    WentBack(Box<(Read, Read)>),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Future { read, unborn: (revision, called) } => {
                write!(f, "{read} is from the future: {revision} was requested at {called}")
            }
            Self::NeverHappened { read, held } => {
                write!(f, "{read} never happened: that state held {held:?}")
            }
            Self::WentBack(reads) => {
                let (first, second) = reads.as_ref();
                write!(f, "{second} went back behind {first}")
            }
        }
    }
}

impl fmt::Display for Read {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { process, node, life, call, returned, keys, revision, found } = self;
        write!(f, "process {process}'s read [{call}, {returned}] of {keys:?} on node {node}")?;
        if let Some(incarnation) = life {
            write!(f, " (incarnation {incarnation})")?;
        }
        write!(f, ", which returned revision {revision} and {found:?},")
    }
}

/// Every state of the store, with the earliest time at which it can have existed.
pub struct StoreHistory {
    /// The versions of each key, by revision.
    keys: BTreeMap<String, BTreeMap<u64, Option<String>>>,
    /// For each revision, the most recently requested write up to it.
    requested: BTreeMap<u64, RequestedWrite>,
    /// The highest revision.
    last: u64,
}

#[derive(Clone, Copy, Default)]
struct RequestedWrite {
    revision: u64,
    /// The time of the request.
    call: u64,
}

impl StoreHistory {
    /// Builds the history from all `changes`, in any order. `requested_at` maps revisions to the
    /// request time of their write, where known.
    #[must_use]
    pub fn new(changes: &[Event], requested_at: &BTreeMap<u64, u64>) -> Self {
        let mut keys: BTreeMap<String, BTreeMap<u64, Option<String>>> = BTreeMap::new();
        for Event { revision, key, value } in changes {
            keys.entry(key.clone()).or_default().insert(*revision, value.clone());
        }
        let mut latest = RequestedWrite::default();
        let mut requested = BTreeMap::new();
        for (revision, call) in requested_at {
            if *call >= latest.call {
                latest = RequestedWrite { revision: *revision, call: *call };
            }
            requested.insert(*revision, latest);
        }
        let last = changes.iter().map(|event| event.revision).max().unwrap_or(0);
        Self { keys, requested, last }
    }

    /// Returns the correct result of a read at `revision`.
    fn state_at(&self, keys: &Keys, revision: u64) -> BTreeMap<String, (String, u64)> {
        let start = match keys {
            Keys::One(key) | Keys::Prefix(key) => key,
        };
        let is_requested = |key: &str| match keys {
            Keys::One(one) => key == one,
            Keys::Prefix(prefix) => key.starts_with(prefix.as_str()),
        };
        let in_range = self.keys.range(start.clone()..).take_while(|(key, _)| is_requested(key));
        let present = in_range.filter_map(|(key, changes)| {
            let (at, value) = changes.range(..=revision).next_back()?;
            Some((key.clone(), (value.clone()?, *at)))
        });
        present.collect()
    }
}

/// Checks all serializable reads of a run.
///
/// # Errors
///
/// The first read of a future or nonexistent state, otherwise the first pair of non-monotonic
/// reads.
pub fn check(store: &StoreHistory, reads: &[Read]) -> Result<(), Fault> {
    for read in reads {
        let requested = store.requested.range(..=read.revision).next_back();
        if let Some((_, write)) = requested
            && write.call > read.returned
        {
            let unborn = (write.revision, write.call);
            return Err(Fault::Future { read: Box::new(read.clone()), unborn });
        }
        let stored = store.state_at(&read.keys, read.revision);
        if stored != read.found || store.last < read.revision {
            return Err(Fault::NeverHappened { read: Box::new(read.clone()), held: stored });
        }
    }
    let incarnations: BTreeSet<(u64, u64)> =
        reads.iter().filter_map(|read| Some((read.node, read.life?))).collect();
    for (node, incarnation) in incarnations {
        let own_reads =
            reads.iter().filter(|read| (read.node, read.life) == (node, Some(incarnation)));
        check_monotonic(own_reads.collect())?;
    }
    Ok(())
}

/// Checks that each read of one incarnation is at least as new as all that returned before it
/// started.
fn check_monotonic(mut by_call: Vec<&Read>) -> Result<(), Fault> {
    let mut by_return = by_call.clone();
    by_call.sort_by_key(|read| read.call);
    by_return.sort_by_key(|read| read.returned);
    let mut completed = by_return.into_iter().peekable();
    let mut highest: Option<&Read> = None;
    for read in by_call {
        while let Some(earlier) = completed.next_if(|earlier| earlier.returned < read.call) {
            if highest.is_none_or(|highest| highest.revision < earlier.revision) {
                highest = Some(earlier);
            }
        }
        if let Some(highest) = highest.filter(|highest| read.revision < highest.revision) {
            return Err(Fault::WentBack(Box::new((highest.clone(), read.clone()))));
        }
    }
    Ok(())
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::Truth;

#[cfg(test)]
mod tests {
    use super::*;

    type Found = &'static [(&'static str, &'static str, u64)];

    fn event(revision: u64, key: &str, value: Option<&str>) -> Event {
        Event { revision, key: key.into(), value: value.map(Into::into) }
    }

    /// Revisions 2 to 5, each requested at 10 times its number. The request time of 3 is unknown.
    fn store() -> StoreHistory {
        let changes = [
            event(2, "a/1", Some("one")),
            event(3, "a/2", Some("two")),
            event(4, "a/1", Some("three")),
            event(4, "b", Some("three")),
            event(5, "a/2", None),
        ];
        StoreHistory::new(&changes, &BTreeMap::from([(2, 20), (4, 40), (5, 50)]))
    }

    fn read(at: u64, revision: u64, found: Found) -> Read {
        let found = found.iter().map(|(key, value, revision)| {
            let key = (*key).to_owned();
            let value = (*value).to_owned();
            (key, (value, *revision))
        });
        Read {
            process: 7,
            node: 1,
            life: Some(1),
            call: at,
            returned: at + 5,
            keys: Keys::Prefix("a/".into()),
            revision,
            found: found.collect(),
        }
    }

    const AT_2: Found = &[("a/1", "one", 2)];
    const AT_3: Found = &[("a/1", "one", 2), ("a/2", "two", 3)];
    const AT_5: Found = &[("a/1", "three", 4)];

    #[test]
    fn stale_read_passes() {
        let old = [read(100, 2, AT_2), read(110, 3, AT_3), read(120, 3, AT_3), read(130, 5, AT_5)];
        assert_eq!(check(&store(), &old), Ok(()));
        let one = Read { keys: Keys::One("a/1".into()), ..read(100, 3, AT_2) };
        assert_eq!(check(&store(), &[one]), Ok(()));
        assert_eq!(check(&store(), &[read(1, 0, &[])]), Ok(()));
    }

    #[test]
    fn read_from_future_is_detected() {
        assert_eq!(check(&store(), &[read(45, 5, AT_5)]), Ok(()), "the write overlaps the read");
        let fault = check(&store(), &[read(44, 5, AT_5)]).unwrap_err();
        assert!(matches!(fault, Fault::Future { unborn: (5, 50), .. }), "{fault}");
        assert!(fault.to_string().ends_with("is from the future: 5 was requested at 50"));
        // The request time of revision 3 is unknown, but it follows revision 2.
        assert!(matches!(check(&store(), &[read(1, 3, AT_3)]), Err(Fault::Future { .. })));
        // A revision that never existed.
        let beyond = check(&store(), &[read(100, 6, AT_5)]);
        assert!(matches!(beyond, Err(Fault::NeverHappened { .. })), "{beyond:?}");
    }

    #[test]
    fn read_of_nonexistent_state_is_detected() {
        let bad_reads: [(u64, Found); 6] = [
            (2, &[("a/1", "other", 2)]),
            (2, &[("a/1", "one", 1)]),
            (3, AT_2),
            (2, AT_3),
            // A mix of two states.
            (4, &[("a/1", "one", 2), ("a/2", "two", 3)]),
            // A deleted key is still present.
            (5, &[("a/1", "three", 4), ("a/2", "two", 3)]),
        ];
        for (revision, found) in bad_reads {
            let verdict = check(&store(), &[read(100, revision, found)]);
            assert!(matches!(verdict, Err(Fault::NeverHappened { .. })), "{revision}: {verdict:?}");
        }
    }

    #[test]
    fn non_monotonic_read_is_detected() {
        let new = read(100, 3, AT_3);
        let old = read(110, 2, AT_2);
        let fault = check(&store(), &[new.clone(), old.clone()]).unwrap_err();
        assert_eq!(fault, Fault::WentBack(Box::new((new.clone(), old.clone()))));
        // The rule also holds across clients.
        let other = Read { process: 8, ..old.clone() };
        assert!(check(&store(), &[new.clone(), other]).is_err());
        // It does not apply to concurrent reads, other nodes, or other or unknown incarnations.
        let concurrent = Read { call: 105, ..old.clone() };
        let elsewhere = Read { node: 2, ..old.clone() };
        let restarted = Read { life: Some(2), ..old.clone() };
        let between = Read { life: None, ..old };
        for valid in [concurrent, elsewhere, restarted, between] {
            assert_eq!(check(&store(), &[new.clone(), valid]), Ok(()));
        }
    }
}
