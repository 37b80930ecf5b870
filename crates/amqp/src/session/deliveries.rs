//! The delivery tags and the prefetch limits of a channel.

use std::collections::BTreeMap;

use crate::method::BasicQos;
use crate::{Exception, ReplyCode};

/// The deliveries that an ack, a nack or a reject refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Selection {
    One(u64),
    /// The delivery with this tag, and all earlier ones.
    UpTo(u64),
    All,
}

impl Selection {
    /// Interprets the fields of a method. Tag 0 with `multiple` selects all deliveries.
    #[must_use]
    pub const fn new(delivery_tag: u64, multiple: bool) -> Self {
        match (delivery_tag, multiple) {
            (0, true) => Self::All,
            (tag, true) => Self::UpTo(tag),
            (tag, false) => Self::One(tag),
        }
    }
}

/// The unacknowledged deliveries of a channel, each with its lease `L`. A tag belongs to the channel,
/// so it stays valid after its consumer is cancelled.
#[derive(Debug)]
pub struct DeliveryLedger<L> {
    last_tag: u64,
    unacked: BTreeMap<u64, L>,
}

impl<L> Default for DeliveryLedger<L> {
    fn default() -> Self {
        Self { last_tag: 0, unacked: BTreeMap::new() }
    }
}

impl<L> DeliveryLedger<L> {
    /// Returns the tag of the next delivery. A delivery without a lease needs no ack.
    pub fn issue(&mut self, lease: Option<L>) -> u64 {
        self.last_tag += 1;
        if let Some(lease) = lease {
            self.unacked.insert(self.last_tag, lease);
        }
        self.last_tag
    }

    /// Returns the number of deliveries that await an ack.
    #[must_use]
    pub fn unacked(&self) -> usize {
        self.unacked.len()
    }

    /// Removes the selected deliveries, and passes their leases to `settle`, oldest first.
    ///
    /// # Errors
    ///
    /// 406 if the selection names a tag that awaits no ack. Nothing is removed then.
    pub fn remove(
        &mut self,
        selection: Selection,
        mut settle: impl FnMut(L),
    ) -> Result<(), Exception> {
        self.remove_with_tags(selection, |_, lease| settle(lease))
    }

    /// Like [`Self::remove`], but also passes the tags. This item is internal to Quartet.
    #[doc(hidden)]
    pub fn remove_with_tags(
        &mut self,
        selection: Selection,
        mut settle: impl FnMut(u64, L),
    ) -> Result<(), Exception> {
        let last = match selection {
            Selection::One(tag) => {
                settle(tag, self.unacked.remove(&tag).ok_or_else(|| unknown_tag(tag))?);
                return Ok(());
            }
            Selection::UpTo(tag) if !self.unacked.contains_key(&tag) => {
                return Err(unknown_tag(tag));
            }
            Selection::UpTo(tag) => tag,
            Selection::All => self.last_tag,
        };
        while let Some(oldest) = self.unacked.first_entry()
            && *oldest.key() <= last
        {
            let (tag, lease) = oldest.remove_entry();
            settle(tag, lease);
        }
        Ok(())
    }

    /// Makes a removed delivery await an ack again. This item is internal to Quartet.
    #[doc(hidden)]
    pub fn restore(&mut self, tag: u64, lease: L) {
        self.unacked.insert(tag, lease);
    }
}

fn unknown_tag(tag: u64) -> Exception {
    Exception::new(ReplyCode::PreconditionFailed, format!("unknown delivery tag {tag}"))
}

/// The limits on the unacknowledged deliveries of a channel. `None` is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Prefetch {
    /// The limit of each consumer, including those that are already running.
    pub per_consumer: Option<u32>,
    /// The limit of all consumers together.
    pub shared: Option<u32>,
}

impl Prefetch {
    /// Applies a `basic.qos`.
    ///
    /// # Errors
    ///
    /// 540 for a limit in bytes.
    pub fn apply(&mut self, qos: &BasicQos) -> Result<(), Exception> {
        if qos.prefetch_size != 0 {
            let detail = "a prefetch size is not supported; set it to 0, and use a prefetch count";
            return Err(Exception::new(ReplyCode::NotImplemented, detail));
        }
        let limit = if qos.global { &mut self.shared } else { &mut self.per_consumer };
        *limit = (qos.prefetch_count > 0).then_some(qos.prefetch_count.into());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remove(ledger: &mut DeliveryLedger<char>, tag: u64, multiple: bool) -> Option<String> {
        let mut leases = String::new();
        ledger.remove(Selection::new(tag, multiple), |lease| leases.push(lease)).ok()?;
        Some(leases)
    }

    #[test]
    fn selection_removes_only_deliveries_that_await_ack() {
        let mut ledger = DeliveryLedger::default();
        for lease in [Some('a'), None, Some('c'), Some('d'), Some('e'), Some('f')] {
            ledger.issue(lease);
        }
        for (tag, multiple) in [(0, false), (2, false), (2, true), (7, true)] {
            assert_eq!(remove(&mut ledger, tag, multiple), None);
        }
        assert_eq!(remove(&mut ledger, 3, false).unwrap(), "c");
        assert_eq!(remove(&mut ledger, 3, false), None);
        assert_eq!(remove(&mut ledger, 4, true).unwrap(), "ad");
        assert_eq!(remove(&mut ledger, 0, true).unwrap(), "ef");
        assert_eq!(remove(&mut ledger, 0, true).unwrap(), "");
        assert_eq!(ledger.issue(None), 7);
    }

    #[test]
    fn qos_changes_one_limit_and_zero_removes_it() {
        let mut prefetch = Prefetch::default();
        for (prefetch_count, global) in [(5, false), (9, true), (0, false)] {
            prefetch.apply(&BasicQos { prefetch_size: 0, prefetch_count, global }).unwrap();
        }
        assert_eq!(prefetch, Prefetch { per_consumer: None, shared: Some(9) });
        let in_bytes = BasicQos { prefetch_size: 1, ..BasicQos::default() };
        assert_eq!(prefetch.apply(&in_bytes).unwrap_err().code, ReplyCode::NotImplemented);
    }
}
