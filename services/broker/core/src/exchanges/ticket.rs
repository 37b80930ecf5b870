//! A published message in flight, and the outcome that its copies add up to.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use api::problem::Code;
use chassis::operation_span::OperationSpan;
use messaging::frame::Record;
use messaging::ids::Name;
use messaging::queue::Outgoing;
use mutex::Mutex;
use tokio::sync::oneshot;

use super::Route;
use super::direct::{OnOutcome, Position};
use super::window::Reservation;
use crate::error::{LogError, MessageError, NotFound};

/// The result of a publish.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// Every destination has its copy on a majority of its replicas.
    Stored,
    /// No destination exists for the message.
    Unroutable,
    /// The exchange does not exist.
    NoExchange(Name),
    /// The exchange accepts no messages from publishers.
    Internal(Name),
    /// A queue has dropped its copy at a length limit whose overflow rejects publishes. No other
    /// destination has failed.
    Overflowed(Arc<MessageError>),
    /// A destination has certainly not stored its copy. Others may have stored theirs.
    Rejected(Arc<MessageError>),
    /// A destination may or may not have stored its copy.
    Unknown,
}

impl Outcome {
    pub(crate) fn of_error(error: MessageError) -> Self {
        match error {
            MessageError::Log(LogError::Indeterminate, _) => Self::Unknown,
            // The destination was deleted after the message was routed.
            MessageError::NotFound(not_found) if not_found != NotFound::NotCaughtUp => {
                Self::Unroutable
            }
            error => Self::Rejected(Arc::new(error)),
        }
    }

    /// The outcome of a message is the most severe one of its copies.
    const fn severity(&self) -> u8 {
        match self {
            Self::Unroutable => 0,
            Self::Stored => 1,
            Self::Overflowed(_) => 2,
            Self::NoExchange(_) | Self::Internal(_) | Self::Rejected(_) => 3,
            Self::Unknown => 4,
        }
    }

    fn end(&self, mut span: OperationSpan) {
        match self {
            Self::Stored => span.succeed(),
            Self::Unroutable => {
                if let Some(span) = span.recorded() {
                    span.set("quartet.unroutable", true);
                }
                span.succeed();
            }
            Self::NoExchange(_) => span.fail(Code::NotFound, "the exchange does not exist"),
            Self::Internal(_) => span.fail(Code::Forbidden, "the exchange is internal"),
            Self::Overflowed(error) | Self::Rejected(error) => span.fail(error.code(), error),
            Self::Unknown => span.fail(Code::Indeterminate, "the outcome is unknown"),
        }
    }
}

/// The future [`Outcome`] of a publish. Dropping it does not cancel the publish.
#[derive(Debug)]
pub struct Confirmation(oneshot::Receiver<Outcome>);

impl Future for Confirmation {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        Pin::new(&mut self.0).poll(cx).map(|outcome| outcome.unwrap_or(Outcome::Unknown))
    }
}

/// A message that the batchers of its destinations share.
pub(super) struct Ticket {
    pub(super) route: Route,
    pub(super) record: Record,
    /// The options for a queue, with the priority that the publisher gave.
    pub(super) outgoing: Outgoing,
    /// The approximate size in memory and in a log entry.
    pub(super) bytes: usize,
    pub(super) accepted_at: Instant,
    pub(super) tally: Tally,
}

impl Ticket {
    /// Returns the time from which the message waits for an unavailable destination.
    pub(super) fn waiting_since(&self) -> Instant {
        self.tally.state.lock().advanced_at.unwrap_or(self.accepted_at)
    }
}

/// Collects the outcomes of the copies. Dropping it confirms the message.
pub(super) struct Tally {
    state: Mutex<TallyState>,
    /// The number of destinations.
    pub(super) copies: usize,
    span: Option<OperationSpan>,
    reply: Option<oneshot::Sender<Outcome>>,
    on_outcome: Option<OnOutcome>,
    /// Released after the reply, so that an empty window implies that all outcomes are known.
    _reservation: Option<Reservation>,
}

struct TallyState {
    /// The number of outcomes that are still expected.
    missing: usize,
    outcome: Outcome,
    stored: usize,
    /// The last time at which the first copy, or one after a stored copy, has got its turn.
    advanced_at: Option<Instant>,
    /// The value of `stored` at that time.
    stored_at_advance: usize,
    /// The position of the latest stored copy.
    position: Option<Position>,
}

impl TallyState {
    /// Returns a state that expects one outcome.
    const fn new() -> Mutex<Self> {
        Mutex::new(Self {
            missing: 1,
            stored: 0,
            advanced_at: None,
            stored_at_advance: 0,
            outcome: Outcome::Unroutable,
            position: None,
        })
    }
}

impl Tally {
    /// Returns a tally that expects one outcome.
    pub(super) fn new(span: OperationSpan, reservation: Reservation) -> (Self, Confirmation) {
        let (reply, confirmation) = oneshot::channel();
        let tally = Self {
            state: TallyState::new(),
            copies: 1,
            span: Some(span),
            reply: Some(reply),
            on_outcome: None,
            _reservation: Some(reservation),
        };
        (tally, Confirmation(confirmation))
    }

    /// Returns a tally that reports the outcome of one of `copies` copies to a callback.
    pub(super) fn with_callback(on_outcome: OnOutcome, copies: usize) -> Self {
        let on_outcome = Some(on_outcome);
        Self {
            state: TallyState::new(),
            copies,
            span: None,
            reply: None,
            on_outcome,
            _reservation: None,
        }
    }

    pub(super) fn set_position(&self, position: Position) {
        if self.on_outcome.is_some() {
            self.state.lock().position = Some(position);
        }
    }

    /// Sets the number of copies, before any of them is stored.
    pub(super) fn expect(&mut self, copies: usize) {
        self.copies = copies;
        self.state.get_mut().missing = copies;
    }

    /// Records that a copy has got its turn, which restarts the timeout if the message is advancing.
    pub(super) fn note_turn(&self, now: Instant) {
        let mut state = self.state.lock();
        if state.advanced_at.is_none() || state.stored > state.stored_at_advance {
            state.advanced_at = Some(now);
            state.stored_at_advance = state.stored;
        }
    }

    /// Returns the number of copies that are stored so far.
    pub(super) fn stored(&self) -> usize {
        self.state.lock().stored
    }

    pub(super) fn record(&self, outcome: &Outcome) {
        let mut state = self.state.lock();
        state.missing -= 1;
        state.stored += usize::from(matches!(outcome, Outcome::Stored));
        if outcome.severity() > state.outcome.severity() {
            state.outcome = outcome.clone();
        }
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        // A task that is cancelled at shutdown records nothing.
        let outcome = if state.missing == 0 { state.outcome.clone() } else { Outcome::Unknown };
        if let Some(span) = self.span.take() {
            outcome.end(span);
        }
        if let Some(on_outcome) = self.on_outcome.take() {
            on_outcome(&outcome, state.position);
        }
        if let Some(reply) = self.reply.take() {
            // The publisher may not want a confirmation.
            let _ = reply.send(outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use telemetry::trace::Span;

    use super::super::window::BrokerWindow;
    use super::*;

    fn outcome_of(copies: usize, recorded: &[Outcome]) -> Outcome {
        let span = OperationSpan::child(|| Span::internal("publish"));
        let (mut tally, mut confirmation) =
            Tally::new(span, BrokerWindow::default().open().reserve(1));
        tally.expect(copies);
        for outcome in recorded {
            tally.record(outcome);
        }
        assert!((&mut confirmation).now_or_never().is_none());
        drop(tally);
        confirmation.now_or_never().unwrap()
    }

    #[test]
    fn message_is_stored_only_if_no_copy_failed_or_is_missing() {
        use Outcome::{Rejected, Stored, Unknown, Unroutable};
        let rejected = Outcome::of_error(LogError::DiskFull.into());
        assert!(matches!(outcome_of(2, &[Stored, Unroutable]), Stored));
        assert!(matches!(outcome_of(2, &[rejected.clone(), Stored]), Rejected(_)));
        assert!(matches!(outcome_of(2, &[Unknown, rejected]), Unknown));
        assert!(matches!(outcome_of(2, &[Stored]), Unknown));
    }
}
