//! What the leader of a partition does with a subscription between two log entries.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{Delivered, Local, MAX_OUTSTANDING, MAX_RANGES, Subscription};
use crate::dispatch::{Doomed, NotLeading, PerGroup, Release, Spec, Taken, Verdict};
use crate::ids::{Epoch, Millis};
use crate::mutants::{self, Mutant};
use crate::partition::Leading;
use crate::ranges::Ranges;

/// Most messages looked at for one pull before it answers what it has.
const MAX_FEED: u64 = 1_024;
/// One key may have this part of the room that others leave: some seventy can be held, however long
/// their lines, before there is none.
const SHARE: usize = 8;

/// What a pull hands out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pulled {
    /// The life in which it was handed out: what ack ids name.
    pub epoch: Epoch,
    /// To the consumer.
    pub taken: Vec<Taken>,
    /// Before more can be handed out, these must be looked at: see [`Leading::feed`].
    pub feed: Option<Range<u64>>,
    /// When something that waits now may go.
    pub next_due: Option<Millis>,
}

/// A message that was looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fed {
    /// Where it is.
    pub offset: u64,
    /// Whether the filter wants it.
    pub wanted: bool,
    /// The hash of its key, if the subscription is ordered and it has one.
    pub group: Option<u64>,
}

impl Leading<'_> {
    /// Its settings and counters.
    #[must_use]
    pub fn get(&self) -> &Subscription {
        self.subscription
    }

    /// Hands out up to `max` messages until `now + ack_timeout_ms`, or as the policy says.
    ///
    /// # Errors
    ///
    /// While this node does not lead.
    pub fn pull(
        &mut self,
        now: Millis,
        max: usize,
        per_group: PerGroup,
        ack_timeout_ms: Option<u64>,
    ) -> Result<Pulled, NotLeading> {
        let epoch = self.epoch.ok_or(NotLeading)?;
        let policy = self.subscription.config.policy;
        let until = now.saturating_add(ack_timeout_ms.unwrap_or(policy.ack_timeout_ms));
        let fed = self.subscription.config.needs_envelopes();
        self.subscription.local.dispatcher.advance(now, &policy, epoch);
        let mut taken = self.subscription.local.dispatcher.take(max, per_group, until, epoch);
        let mut feed = None;
        if fed {
            feed = (taken.len() < max).then(|| self.unseen()).flatten();
        } else {
            while taken.len() < max
                && let Some(offset) = self.next_fresh()
            {
                let dispatcher = &mut self.subscription.local.dispatcher;
                dispatcher.add(offset, Spec::default());
                taken.push(dispatcher.hand_out(offset, until, epoch));
            }
        }
        let next_due = self.subscription.local.dispatcher.next_due();
        Ok(Pulled { epoch, taken, feed, next_due })
    }

    /// Takes in messages that were looked at, in order, as [`Pulled::feed`] asked.
    pub fn feed(&mut self, looked_at: Range<u64>, found: &[Fed]) {
        let scan = self.subscription.local.scan;
        // After a seek back, what was looked at before it comes too early.
        if self.epoch.is_none() || scan < looked_at.start {
            return;
        }
        let mut full = BTreeSet::new();
        for fed in found {
            let is_new = scan <= fed.offset;
            if self.subscription.is_settled(fed.offset) {
                continue;
            }
            if !fed.wanted {
                if is_new {
                    let (first, last) = self.offsets.with_gaps(fed.offset, fed.offset);
                    self.subscription.local.passed.insert(first, last);
                }
                continue;
            }
            let dispatcher = &mut self.subscription.local.dispatcher;
            match fed.group {
                _ if dispatcher.knows(fed.offset) => (),
                Some(key) => self.line_up(key, fed.offset, &looked_at, &mut full),
                None if is_new => dispatcher.add(fed.offset, Spec::default()),
                None => (),
            }
        }
        let earliest = self.offsets.earliest;
        let Local { scan, left, .. } = &mut self.subscription.local;
        *scan = (*scan).max(looked_at.end);
        left.retain(|key, first| {
            if !full.contains(key) && looked_at.contains(&earliest.max(*first)) {
                *first = looked_at.end;
            }
            *first < *scan
        });
    }

    /// Takes in a message with a key, unless the key has too many or an earlier one was left: then
    /// this one is left too, and the key is `full`.
    fn line_up(&mut self, key: u64, offset: u64, looked_at: &Range<u64>, full: &mut BTreeSet<u64>) {
        let share = if self.subscription.has_redriven_with_key(key) { 0 } else { self.share() };
        let Local { dispatcher, left, scan, .. } = &mut self.subscription.local;
        let first = left.get(&key).map(|first| self.offsets.earliest.max(*first));
        let comes_next = first.map_or(*scan <= offset, |first| looked_at.start <= first);
        if comes_next && dispatcher.len_of(key) < share {
            dispatcher.add(offset, Spec { group: Some(key), ..Spec::default() });
        } else if full.insert(key) && comes_next {
            left.insert(key, offset);
        }
    }

    /// Whether a delivery is still its consumer's.
    ///
    /// # Errors
    ///
    /// While this node does not lead.
    pub fn verdict(
        &self,
        generation: u32,
        offset: u64,
        delivery: u32,
        epoch: Epoch,
    ) -> Result<Verdict, NotLeading> {
        self.epoch.ok_or(NotLeading)?;
        if generation != self.subscription.generation {
            return Ok(Verdict::Late);
        }
        if !self.subscription.is_pending(offset, self.offsets) {
            return Ok(Verdict::Unknown);
        }
        Ok(match self.subscription.local.dispatcher.verdict(offset, delivery, epoch) {
            // Not settled and not looked at since the last restart: it will be delivered again.
            Verdict::Unknown => Verdict::Late,
            verdict => verdict,
        })
    }

    /// When the next message may go; 0: now. None: all that there is is held or settled.
    #[must_use]
    pub fn next_turn(&self) -> Option<Millis> {
        let dispatcher = &self.subscription.local.dispatcher;
        let is_ready = dispatcher.upcoming().next().is_some() || self.unseen().is_some();
        if is_ready { Some(0) } else { dispatcher.next_waiting() }
    }

    /// Returns true if too many messages are unsettled for the subscription to read further ones.
    #[must_use]
    pub fn is_at_unsettled_limit(&self) -> bool {
        self.room() == 0 || self.subscription.settled.len() >= MAX_RANGES
    }

    /// Lets time pass, so that a verdict is about now.
    pub fn advance(&mut self, now: Millis) {
        let policy = self.subscription.config.policy;
        if let Some(epoch) = self.epoch {
            self.subscription.local.dispatcher.advance(now, &policy, epoch);
        }
    }

    /// Keeps a message while its ack is on its way to the disk.
    pub fn hold_for_ack(&mut self, offset: u64, at_least: Millis) {
        self.subscription.local.dispatcher.hold_for_ack(offset, at_least);
    }

    /// Holds a message until then.
    pub fn extend(&mut self, offset: u64, until: Millis) {
        self.subscription.local.dispatcher.extend(offset, until);
    }

    /// Gives a message back.
    pub fn release(&mut self, offset: u64, how: Release) {
        let policy = self.subscription.config.policy;
        self.subscription.local.dispatcher.release(offset, how, &policy);
    }

    /// Takes back what did not reach its consumer.
    pub fn untake(&mut self, taken: &[Taken]) {
        if self.epoch.is_some() {
            self.subscription.local.dispatcher.untake(taken);
        }
    }

    /// Messages that this leader gives up.
    #[must_use]
    pub fn doomed(&self, max: usize) -> Vec<Doomed> {
        match self.epoch {
            Some(_) => self.subscription.local.dispatcher.doomed(max),
            None => Vec::new(),
        }
    }

    /// What later leaders must be told, of up to `max` messages.
    pub fn take_progress(&mut self, max: usize) -> Option<Delivered> {
        let epoch = self.epoch?;
        let generation = self.subscription.generation;
        let progress = self.subscription.local.dispatcher.take_progress(max, epoch);
        let passed = std::mem::take(&mut self.subscription.local.passed);
        let passed: Vec<_> = passed.iter().map(|range| (*range.start(), *range.end())).collect();
        let nothing = progress.is_empty() && passed.is_empty();
        (!nothing).then_some(Delivered { generation, progress, passed })
    }

    /// Takes back what [`Self::take_progress`] gave and the log did not take.
    pub fn report_again(&mut self, delivered: &Delivered) {
        if self.epoch.is_none() || delivered.generation != self.subscription.generation {
            return;
        }
        let local = &mut self.subscription.local;
        local.dispatcher.report_again(delivered.progress.iter().map(|(offset, _)| *offset));
        for (first, last) in &delivered.passed {
            local.passed.insert(*first, *last);
        }
    }

    /// Whether later leaders must be told something.
    #[must_use]
    pub fn has_progress(&self) -> bool {
        let local = &self.subscription.local;
        local.dispatcher.has_progress() || !Ranges::is_empty(&local.passed)
    }

    /// The next message nobody has looked at.
    fn next_fresh(&mut self) -> Option<u64> {
        if self.room() == 0 {
            return None;
        }
        loop {
            let scan = self.subscription.local.scan;
            let from = scan.max(self.offsets.earliest);
            let offset = match mutants::is(Mutant::SettledAgain) {
                true => from,
                false => self.subscription.unsettled(from, self.offsets),
            };
            if self.offsets.next <= offset {
                self.subscription.local.scan = scan.max(self.offsets.next);
                return None;
            }
            self.subscription.local.scan = offset + 1;
            if !self.subscription.local.dispatcher.knows(offset) {
                return Some(offset);
            }
        }
    }

    /// Messages to look at next: again those of a key that goes on, else new ones.
    fn unseen(&self) -> Option<Range<u64>> {
        let Subscription { local: Local { dispatcher, left, scan, .. }, settled, .. } =
            &*self.subscription;
        let share = self.share();
        // Not for every single one: the log is read for it.
        let goes_on = |key: u64| {
            dispatcher.len_of(key) * 2 <= share && !self.subscription.has_redriven_with_key(key)
        };
        let again = left.iter().filter(|(key, _)| goes_on(**key)).map(|(_, first)| *first).min();
        let new = (settled.len() < MAX_RANGES).then_some(*scan);
        let from = again.or(new)?.max(self.offsets.earliest);
        let to = self.offsets.behind(from, MAX_FEED.min(self.room() as u64));
        (from < to).then_some(from..to)
    }

    /// How many more messages may be in mind.
    fn room(&self) -> usize {
        let limit = MAX_OUTSTANDING + self.subscription.redriven().len();
        limit.saturating_sub(self.subscription.local.dispatcher.len())
    }

    /// How many one key may have of them.
    fn share(&self) -> usize {
        (self.room() / SHARE).max(1)
    }
}
