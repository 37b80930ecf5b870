//! Settlement (ack, nack and extend): the parts that queues and subscriptions share.
//!
//! Leases exist only on the leader, so the leader validates each ack id first. A valid ack is then
//! appended to the log, which orders it after all earlier commands. The response waits for that
//! entry.

use messaging::ack::AckId;
use messaging::dispatch::{Release, Verdict};
use messaging::subscription::SettleReply;
use serde::{Deserialize, Serialize};

use crate::directory::GroupRoute;
use crate::error::MessageError;
use crate::trace::{LateLookups, Outcome, PendingSpan};

/// Time by which a lease is extended while its ack is written to the log.
pub(crate) const ACK_GRACE_MS: u64 = 30_000;

/// A consumer's action on its deliveries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleAction {
    Ack,
    /// An ack that is also valid after the lease has expired, unless the message was redelivered.
    /// In a subscription it is the same as `Ack`.
    AckLate,
    Nack(Release),
    /// Restarts the lease, by default with the configured ack deadline.
    Extend {
        ack_timeout_ms: Option<u64>,
    },
    /// Like `Extend`, but in a queue also valid after the lease has ended, unless the message was
    /// redelivered. Brokers of release 0.1.0 reject it.
    ExtendLate {
        ack_timeout_ms: Option<u64>,
    },
    /// Dead-letters or discards a message of a queue. In a subscription it is a failed delivery. Needs
    /// entry version 12 on every broker.
    Reject,
}

impl SettleAction {
    pub(crate) const fn is_ack(&self) -> bool {
        matches!(self, Self::Ack | Self::AckLate)
    }

    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Ack | Self::AckLate => "ack",
            Self::Nack(_) => "nack",
            Self::Reject => "reject",
            Self::Extend { .. } | Self::ExtendLate { .. } => "extend",
        }
    }
}

/// The result for one ack id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleOutcome {
    Ok,
    /// The lease has expired, or the message was redelivered. Nothing was changed.
    Late,
    /// The message is already settled, or the id is invalid. Nothing was changed.
    Unknown,
}

impl From<SettleReply> for SettleOutcome {
    fn from(reply: SettleReply) -> Self {
        match reply {
            SettleReply::Settled => Self::Ok,
            SettleReply::Late => Self::Late,
            SettleReply::Unknown => Self::Unknown,
        }
    }
}

/// Ends a settle span, which counts the ack IDs that had no effect.
pub(crate) fn finish(
    mut span: PendingSpan,
    late: &LateLookups,
    result: Result<Vec<SettleOutcome>, MessageError>,
) -> Result<Vec<SettleOutcome>, MessageError> {
    let counts = result.as_ref().ok().filter(|_| span.may_be_recorded()).map(|outcomes| {
        let count = |outcome| outcomes.iter().filter(|other| **other == outcome).count();
        [
            ("quartet.settle.late", count(SettleOutcome::Late)),
            ("quartet.settle.unknown", count(SettleOutcome::Unknown)),
        ]
    });
    let outcome = Outcome::of(result.as_ref().err());
    span.finish(late, move |mut span| {
        if let Some(span) = span.recorded() {
            for (name, count) in counts.into_iter().flatten() {
                span.set(name, count);
            }
        }
        outcome.end(span);
    });
    result
}

/// Wakes the long polls, because a nack may make a message available, and the maintenance task,
/// which logs nacks and extensions.
pub(crate) fn wake<M>(route: &GroupRoute<M>) {
    route.maintenance.notify_one();
    route.wake();
}

/// Returns the ids that match a predicate, with their positions in the request.
pub(crate) fn selected<'a>(
    ids: &'a [Option<AckId>],
    is_match: impl Fn(&AckId) -> bool + 'a,
) -> impl Iterator<Item = (usize, AckId)> + 'a {
    ids.iter().enumerate().filter_map(move |(index, id)| Some((index, id.filter(&is_match)?)))
}

pub(crate) fn only_ids(selected: &[(usize, AckId)]) -> Vec<AckId> {
    selected.iter().map(|(_, id)| *id).collect()
}

pub(crate) fn in_flight_items(ids: &[AckId], verdicts: &[Verdict]) -> Vec<(u64, u32)> {
    let items = ids.iter().zip(verdicts).filter(|(_, verdict)| **verdict == Verdict::Held);
    items.map(|(id, _)| (id.message, id.delivery)).collect()
}

/// Combines the leader's verdicts with the log's replies, which decide for the acks that were
/// logged.
pub(crate) fn outcomes(
    verdicts: &[Verdict],
    replies: Option<&[SettleReply]>,
) -> Vec<SettleOutcome> {
    let mut replies = replies.map(|replies| replies.iter());
    let outcome = |verdict: &Verdict| match verdict {
        Verdict::Late => SettleOutcome::Late,
        Verdict::Unknown => SettleOutcome::Unknown,
        Verdict::Held => match &mut replies {
            None => SettleOutcome::Ok,
            Some(replies) => replies.next().map_or(SettleOutcome::Unknown, |reply| (*reply).into()),
        },
    };
    verdicts.iter().map(outcome).collect()
}

/// Returns the outcomes in request order. An id that belongs to no group is unknown.
pub(crate) fn scatter(
    len: usize,
    parts: impl IntoIterator<Item = (Vec<(usize, AckId)>, Vec<SettleOutcome>)>,
) -> Vec<SettleOutcome> {
    let mut outcomes = vec![SettleOutcome::Unknown; len];
    for (selected, settled) in parts {
        for ((index, _id), outcome) in selected.into_iter().zip(settled) {
            outcomes[index] = outcome;
        }
    }
    outcomes
}

pub(crate) fn count_ok(outcomes: &[SettleOutcome]) -> u64 {
    outcomes.iter().filter(|outcome| **outcome == SettleOutcome::Ok).count() as u64
}
