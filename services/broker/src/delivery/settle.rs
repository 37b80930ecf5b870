//! Settlement (ack, nack and extend): the parts that queues and subscriptions share.
//!
//! Leases exist only on the leader, so the leader validates each ack id first. A valid ack is then
//! appended to the log, which orders it after all earlier commands. The response waits for that
//! entry.

use chassis::operation_span::OperationSpan;
use messaging::ack::AckId;
use messaging::dispatch::{Release, Verdict};
use messaging::subscription::SettleReply;
use serde::{Deserialize, Serialize};

use crate::directory::GroupRoute;
use crate::error::MessageError;
use crate::trace;

/// How long a message is kept for an ack that is on its way to the disk.
pub(crate) const ACK_GRACE_MS: u64 = 30_000;

/// What to do with deliveries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SettleAction {
    /// They are done.
    Ack,
    /// They are done, also where their time is over, as long as nobody got them again. In a
    /// subscription the same as an ack.
    AckLate,
    /// They are given back.
    Nack(Release),
    /// They are held this long from now, or as the policy says.
    Extend {
        /// Milliseconds.
        ack_timeout_ms: Option<u64>,
    },
}

impl SettleAction {
    pub(crate) const fn is_ack(&self) -> bool {
        matches!(self, Self::Ack | Self::AckLate)
    }

    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Ack | Self::AckLate => "ack",
            Self::Nack(_) => "nack",
            Self::Extend { .. } => "extend",
        }
    }
}

/// What became of one id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SettleOutcome {
    /// As asked.
    Ok,
    /// Its time was over, or it was delivered again. Nothing was done.
    Late,
    /// Settled already, or never there. Nothing was done.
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
    mut span: OperationSpan,
    result: Result<Vec<SettleOutcome>, MessageError>,
) -> Result<Vec<SettleOutcome>, MessageError> {
    if let (Some(span), Ok(outcomes)) = (span.recorded(), &result) {
        let count = |outcome| outcomes.iter().filter(|other| **other == outcome).count();
        span.set("quartet.settle.late", count(SettleOutcome::Late));
        span.set("quartet.settle.unknown", count(SettleOutcome::Unknown));
    }
    trace::finish(span, &result);
    result
}

/// A nack may bring a message to whoever waits; nacks and extensions are to be reported.
pub(crate) fn wake<M>(route: &GroupRoute<M>) {
    route.maintenance.notify_one();
    route.wake();
}

pub(crate) fn selected<'a>(
    ids: &'a [Option<AckId>],
    mine: impl Fn(&AckId) -> bool + 'a,
) -> impl Iterator<Item = (usize, AckId)> + 'a {
    ids.iter().enumerate().filter_map(move |(at, id)| Some((at, id.filter(&mine)?)))
}

pub(crate) fn only_ids(mine: &[(usize, AckId)]) -> Vec<AckId> {
    mine.iter().map(|(_, id)| *id).collect()
}

pub(crate) fn in_flight_items(mine: &[AckId], verdicts: &[Verdict]) -> Vec<(u64, u32)> {
    let in_flight_items =
        mine.iter().zip(verdicts).filter(|(_, verdict)| **verdict == Verdict::Held);
    in_flight_items.map(|(id, _)| (id.message, id.delivery)).collect()
}

/// The log's word counts for what went through it.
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

/// Outcomes in the order of the request. What belongs to nobody here is unknown.
pub(crate) fn scatter(
    len: usize,
    parts: impl IntoIterator<Item = (Vec<(usize, AckId)>, Vec<SettleOutcome>)>,
) -> Vec<SettleOutcome> {
    let mut outcomes = vec![SettleOutcome::Unknown; len];
    for ((at, _), outcome) in
        parts.into_iter().flat_map(|(mine, settled)| mine.into_iter().zip(settled))
    {
        outcomes[at] = outcome;
    }
    outcomes
}

pub(crate) fn count_ok(outcomes: &[SettleOutcome]) -> u64 {
    outcomes.iter().filter(|outcome| **outcome == SettleOutcome::Ok).count() as u64
}
