//! Idempotent counters in the replica service: a flight is counted once, however often it is
//! delivered.
//!
//! A carrier's value holds its sums and the numbers of the flights that they include. Both change
//! in one compare-and-set, so a redelivered flight finds its number already present.

use std::collections::BTreeMap;
use std::sync::Mutex;

use anyhow::{Context, bail};
use api::replica::Written;
use client::replica::ReplicaRequests;
use client::request::{Opaque, Request, Response};
use serde::{Deserialize, Serialize};

use super::retry::{is_status, send_with_retry};

/// Maximum number of compare-and-set attempts per update. Only a few workers contend for a key.
const MAX_CONFLICTS: u32 = 1_000;

/// A flight's number and its contribution to each sum.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) number: u64,
    pub(crate) adds: Vec<(&'static str, i64)>,
}

/// The stored value of one key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) sums: BTreeMap<String, i64>,
    /// The numbers of the counted flights, as sorted, disjoint, inclusive ranges.
    pub(crate) counted: Vec<(u64, u64)>,
}

impl Account {
    /// Adds the items that are not counted yet. Returns false if there were none.
    fn count(&mut self, items: &[Item]) -> bool {
        let mut changed = false;
        for item in items {
            if self.insert(item.number) {
                changed = true;
                for &(sum, amount) in &item.adds {
                    *self.sums.entry(sum.to_owned()).or_default() += amount;
                }
            }
        }
        changed
    }

    /// Adds a number to the ranges. Returns false if it was already present.
    fn insert(&mut self, number: u64) -> bool {
        let at = self.counted.partition_point(|&(_, last)| last < number);
        if self.counted.get(at).is_some_and(|&(first, _)| first <= number) {
            return false;
        }
        let extends_previous =
            at.checked_sub(1).is_some_and(|before| self.counted[before].1 + 1 == number);
        let extends_next = self.counted.get(at).is_some_and(|&(first, _)| number + 1 == first);
        match (extends_previous, extends_next) {
            (true, true) => {
                self.counted[at - 1].1 = self.counted[at].1;
                self.counted.remove(at);
            }
            (true, false) => self.counted[at - 1].1 = number,
            (false, true) => self.counted[at].0 = number,
            (false, false) => self.counted.insert(at, (number, number)),
        }
        true
    }
}

/// Updates accounts in the replica service through the gateway.
pub(crate) struct Ledger {
    replica: ReplicaRequests,
    /// The highest log position of an acknowledged write. A replica that has reached it has all
    /// writes.
    newest: Mutex<api::replica::Position>,
}

impl Ledger {
    pub(crate) fn new(replica: ReplicaRequests) -> Self {
        Self { replica, newest: Mutex::default() }
    }

    /// Returns once the items are counted on a quorum. `trace` is the `traceparent` of their
    /// message.
    pub(crate) async fn count(
        &self,
        key: &str,
        items: &[Item],
        trace: Option<&str>,
    ) -> anyhow::Result<()> {
        let read = self.replica.get(key.as_bytes()).consistency(Some("strong")).traceparent(trace);
        for _ in 0..MAX_CONFLICTS {
            let current = Self::read(&read).await?;
            let (mut account, etag) = current.unwrap_or_default();
            if !account.count(items) {
                return Ok(());
            }
            let value = serde_json::to_vec(&account)?;
            let write =
                self.replica.put(key.as_bytes(), "application/json", value).traceparent(trace);
            let write = match etag {
                Some(etag) => write.if_match(Some(&etag)),
                None => write.if_absent(),
            };
            match send_with_retry(&write).await {
                // Another worker wrote first, or an attempt whose response was lost succeeded.
                // Reread.
                Err(error) if is_status(&error, 412) => (),
                Err(error) => return Err(error),
                Ok(written) => {
                    self.record_position(&written);
                    return Ok(());
                }
            }
        }
        bail!("compare-and-set of `{key}` failed {MAX_CONFLICTS} times in a row")
    }

    /// Returns a session token that makes a replica wait for everything counted so far.
    pub(crate) fn token(&self) -> String {
        self.newest.lock().expect("the lock is not poisoned").to_string()
    }

    /// Returns the account and its ETag, or `None` if the key does not exist.
    async fn read(request: &Request<Opaque>) -> anyhow::Result<Option<(Account, Option<String>)>> {
        let response = match send_with_retry(request).await {
            Err(error) if is_status(&error, 404) => return Ok(None),
            other => other?,
        };
        let account = response.reply().json().context("cannot parse the stored totals")?;
        Ok(Some((account, response.reply().header("etag").map(str::to_owned))))
    }

    fn record_position(&self, written: &Response<Written>) {
        let token = written.reply().header(api::headers::SESSION);
        let position: Option<api::replica::Position> = token.and_then(|token| token.parse().ok());
        if let Some(position) = position {
            let mut newest = self.newest.lock().expect("the lock is not poisoned");
            *newest = position.max(*newest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(number: u64) -> Item {
        Item { number, adds: vec![("flights", 1)] }
    }

    #[test]
    fn duplicate_item_is_counted_once() {
        let mut account = Account::default();
        assert!(account.count(&[item(3), item(1), item(3)]));
        assert!(!account.count(&[item(1)]));
        assert_eq!(account.sums["flights"], 2);
    }

    #[test]
    fn adjacent_numbers_merge_in_any_order() {
        let orders = [[0, 1, 2, 3], [3, 2, 1, 0], [0, 2, 1, 3], [3, 0, 2, 1]];
        for order in orders {
            let mut account = Account::default();
            account.count(&order.map(item));
            assert_eq!(account.counted, [(0, 3)], "{order:?}");
        }
    }

    #[test]
    fn non_adjacent_numbers_stay_separate_ranges() {
        let mut account = Account::default();
        account.count(&[item(5), item(1), item(7)]);
        assert_eq!(account.counted, [(1, 1), (5, 5), (7, 7)]);
    }
}
