//! The ledger of a channel's publisher confirms.
//!
//! Messages for different queues are stored in any order. The ledger confirms each one as soon as its
//! outcome is known, so that a slow queue does not delay the confirms of another.
//!
//! **Invariant:** a confirm with `multiple` covers only consecutive messages with the same verdict, and
//! no earlier message is unconfirmed. It therefore never spans a message with another verdict.

use std::collections::BTreeSet;

/// The broker's verdict on a published message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// Every queue has stored the message, or no queue matches it.
    Ack,
    /// A queue has rejected the message, or the outcome is unknown.
    Nack,
}

/// A `basic.ack` or `basic.nack` for the publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Confirm {
    pub verdict: Verdict,
    pub sequence: u64,
    /// It also covers all earlier messages that have no confirm yet.
    pub multiple: bool,
}

/// The sequence numbers of a channel in confirm mode, which start at 1.
#[derive(Debug, Default)]
pub struct ConfirmLedger {
    last_issued: u64,
    /// All messages up to this one have a verdict.
    last_contiguous: u64,
    /// The messages with a verdict that follow one without.
    ahead: BTreeSet<u64>,
    unsent: Vec<Confirm>,
    /// The last entry of `unsent` ends at `last_contiguous`, so it may grow.
    can_extend: bool,
}

impl ConfirmLedger {
    /// Returns the sequence number of the next published message.
    pub const fn issue(&mut self) -> u64 {
        self.last_issued += 1;
        self.last_issued
    }

    /// Records the verdict on an issued message. Each message gets exactly one.
    pub fn resolve(&mut self, sequence: u64, verdict: Verdict) {
        let single = Confirm { verdict, sequence, multiple: false };
        if sequence != self.last_contiguous + 1 {
            self.ahead.insert(sequence);
            self.unsent.push(single);
            self.can_extend = false;
            return;
        }
        match self.unsent.last_mut() {
            Some(last) if self.can_extend && last.verdict == verdict => {
                last.sequence = sequence;
                last.multiple = true;
            }
            _ => self.unsent.push(single),
        }
        self.last_contiguous = sequence;
        self.can_extend = true;
        while self.ahead.remove(&(self.last_contiguous + 1)) {
            self.last_contiguous += 1;
            self.can_extend = false;
        }
    }

    /// Removes the confirms that must be sent, in their order.
    pub fn take_confirms(&mut self) -> impl Iterator<Item = Confirm> {
        self.unsent.drain(..)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn consecutive_acks_share_one_confirm_that_stops_at_nack() {
        let mut ledger = ConfirmLedger::default();
        for verdict in [Verdict::Ack, Verdict::Ack, Verdict::Nack, Verdict::Ack] {
            let sequence = ledger.issue();
            ledger.resolve(sequence, verdict);
        }
        let confirms: Vec<_> = ledger.take_confirms().collect();
        let expected = [
            Confirm { verdict: Verdict::Ack, sequence: 2, multiple: true },
            Confirm { verdict: Verdict::Nack, sequence: 3, multiple: false },
            Confirm { verdict: Verdict::Ack, sequence: 4, multiple: false },
        ];
        assert_eq!(confirms, expected);
    }

    proptest! {
        #[test]
        fn client_sees_each_verdict_exactly_once(
            steps in prop::collection::vec((0..3_usize, any::<bool>(), any::<bool>()), 1..60),
        ) {
            let mut ledger = ConfirmLedger::default();
            let mut unresolved: Vec<u64> = steps.iter().map(|_| ledger.issue()).collect();
            let mut unconfirmed: BTreeSet<u64> = unresolved.iter().copied().collect();
            let mut verdicts = BTreeMap::new();
            for (position, is_stored, sends) in steps {
                let sequence = unresolved.remove(position.min(unresolved.len() - 1));
                let verdict = if is_stored { Verdict::Ack } else { Verdict::Nack };
                verdicts.insert(sequence, verdict);
                ledger.resolve(sequence, verdict);
                if !sends && !unresolved.is_empty() {
                    continue;
                }
                for confirm in ledger.take_confirms() {
                    prop_assert!(unconfirmed.contains(&confirm.sequence));
                    let first = if confirm.multiple { 0 } else { confirm.sequence };
                    let covered: Vec<u64> =
                        unconfirmed.range(first..=confirm.sequence).copied().collect();
                    for sequence in covered {
                        unconfirmed.remove(&sequence);
                        prop_assert_eq!(verdicts.get(&sequence), Some(&confirm.verdict));
                    }
                }
            }
            prop_assert!(unconfirmed.is_empty());
        }
    }
}
