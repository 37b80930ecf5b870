//! The part of a publisher that passes its messages to the captures.

use std::sync::Arc;

use api::auth::Role;
use api::problem::Code;
use chassis::Caller;
use chassis::operation_span::OperationSpan;
use chassis::problem::Problem;
use consensus::GroupId;
use futures_util::future::BoxFuture;
use messaging::capture::{Capture, CaptureIndex, CaptureTarget};
use telemetry::trace::Span;
use tokio::sync::watch;

use super::Captures;
use super::acknowledgement::Acknowledgement;
use super::conversion::{EXPECTED_STREAM, convert};
use super::failure::Failure;
use crate::directory::Directory;
use crate::exchanges::Outcome;
use crate::exchanges::direct::{DirectMessage, DirectTarget, Position};
use crate::live::{Client, Message, headers, spans};
use crate::losses::RecentLosses;
use crate::metrics::{self, CaptureLoss};
use crate::trace;

/// Captures the messages of one publisher, in their order.
pub(in crate::live) struct CaptureWriter {
    captures: Arc<Captures>,
    directory: watch::Receiver<Arc<Directory>>,
    /// The index of the latest directory that this writer has seen.
    index: Arc<CaptureIndex>,
    /// The groups that the current batch has filled above their high-water marks.
    congested: Vec<GroupId>,
}

/// Reports the result of one copy to the metrics, the trace and the requester.
struct CopyReporter {
    target: CaptureTarget,
    metrics: metrics::Destination,
    losses: Arc<RecentLosses>,
    span: Option<OperationSpan>,
    acknowledgement: Option<Arc<Acknowledgement>>,
}

impl CaptureWriter {
    pub(in crate::live) fn new(captures: Arc<Captures>) -> Self {
        let mut directory = captures.node.directory.subscribe();
        let index = directory.borrow_and_update().captures.clone();
        Self { captures, directory, index, congested: Vec::new() }
    }

    /// Returns a future to await before the next batch, if this broker may not know every capture.
    pub(in crate::live) fn ready(&self) -> Option<BoxFuture<'static, ()>> {
        let gate = &self.captures.gate;
        if gate.is_open() { None } else { Some(Box::pin(gate.clone().wait())) }
    }

    /// Starts to store a valid message in each destination whose capture matches it. Returns true if
    /// there is one, and for a request only if it will be acknowledged.
    ///
    /// The caller holds no lock of the hub, because a rejected request is answered immediately.
    #[inline]
    pub(in crate::live) fn offer(&mut self, client: &Client, message: &Message<'_>) -> bool {
        if self.directory.has_changed().unwrap_or(false) {
            self.index = self.directory.borrow_and_update().captures.clone();
        }
        self.index.is_captured(message.subject) && self.capture(client, message)
    }

    /// Fails unless `caller` may store in every destination that captures `subject`.
    pub(in crate::live) fn authorize(
        &self,
        caller: &Caller,
        subject: &[u8],
    ) -> Result<(), Problem> {
        let directory = self.captures.node.directory();
        let matches = directory.captures.matches(subject);
        matches.iter().try_for_each(|(target, _)| may_store(caller, subject, target))
    }

    pub(in crate::live) const fn is_congested(&self) -> bool {
        !self.congested.is_empty()
    }

    /// Ends a batch. Returns a future to await before the next one, if a destination lags behind.
    pub(in crate::live) fn pause(&mut self) -> Option<BoxFuture<'static, ()>> {
        if !self.is_congested() {
            return None;
        }
        let groups = std::mem::take(&mut self.congested);
        Some(Box::pin(self.captures.backlog.clone().pause(groups)))
    }

    #[inline(never)]
    fn capture(&mut self, client: &Client, message: &Message<'_>) -> bool {
        // The captures and their destinations must come from the same directory.
        let directory = self.captures.node.directory();
        let matches = directory.captures.matches(message.subject);
        let subject = String::from_utf8_lossy(message.subject);
        let expected =
            headers::get(message.headers, EXPECTED_STREAM).filter(|name| !name.is_empty());
        let acknowledgement = reported_target(&matches, expected)
            .filter(|_| !message.reply.is_empty())
            .map(|target| {
                Arc::new(Acknowledgement::new(client.hub.clone(), message.reply, target.clone()))
            });
        let converted = check_expected(&matches, expected)
            .and_then(|()| convert(&subject, message.headers, message.payload))
            .map(|converted| DirectMessage { copies: matches.len(), ..converted });

        let joins_trace = self.captures.node.tracer.joins_messages();
        let publish = if joins_trace { spans::publish_hop(message) } else { None };

        for ((target, capture), mut converted) in
            matches.iter().zip(std::iter::repeat_n(converted, matches.len()))
        {
            let Some(metrics) = directory.metrics_of(target) else { continue };
            let span = match &publish {
                Some(publish) => Some(publish.child(Span::internal("capture"))),
                None if joins_trace => None,
                None => spans::child_of_sampled("capture", message),
            };
            let span = span.map(|span| trace::capture(span, target.name(), &subject));
            // A decision not to sample is stored too, so that no later hop starts a trace of its own.
            if joins_trace
                && let Ok(copy) = &mut converted
                && let Some(traceparent) = span.as_ref().and_then(OperationSpan::traceparent)
            {
                copy.bytes += traceparent.len();
                trace::advance(&mut copy.record.envelope, traceparent);
            }
            let reporter = CopyReporter {
                target: target.clone(),
                metrics: metrics.clone(),
                losses: self.captures.losses.clone(),
                span,
                acknowledgement: acknowledgement.clone().filter(|_| capture.acknowledge),
            };
            if let Err(denied) = may_store(client.permissions.caller(), message.subject, target) {
                reporter.report(Err(&Failure::rejected(Code::Forbidden, &denied.details().detail)));
                continue;
            }
            match converted.and_then(|copy| address(&directory, target, &subject, copy)) {
                Ok((destination, copy)) => self.store(destination, copy, reporter),
                Err(failure) => reporter.report(Err(&failure)),
            }
        }
        if message.reply.is_empty() { !matches.is_empty() } else { acknowledgement.is_some() }
    }

    fn store(&mut self, destination: DirectTarget, copy: DirectMessage, reporter: CopyReporter) {
        let group = destination.group;
        let shared = (copy.copies > 1).then(|| copy.record.body.clone());
        let Some(reservation) = self.captures.backlog.reserve(group, copy.bytes, shared) else {
            return reporter.report(Err(&Failure::overloaded()));
        };
        if reservation.is_congested && !self.congested.contains(&group) {
            self.congested.push(group);
        }
        let on_outcome = move |outcome: &Outcome, position| {
            let failure = Failure::of(outcome);
            if failure.as_ref().is_none_or(|failure| failure.loss == CaptureLoss::Rejected) {
                reservation.release_with_progress();
            }
            reporter.report(failure.as_ref().map_or(Ok(position), Err));
        };
        self.captures.exchanges.store(destination, copy, Box::new(on_outcome));
    }
}

/// A reply grant lets a token publish to a subject, but only the role `write` lets it store there.
fn may_store(caller: &Caller, subject: &[u8], target: &CaptureTarget) -> Result<(), Problem> {
    caller.may(Role::Write, subject).or_else(|_| caller.may(Role::Write, target.name().as_str()))
}

/// Returns the destination that the acknowledgement names, or `None` if no capture acknowledges.
fn reported_target<'a>(
    matches: &[&'a (CaptureTarget, Arc<Capture>)],
    expected: Option<&str>,
) -> Option<&'a CaptureTarget> {
    let acknowledging = matches.iter().filter(|(_, capture)| capture.acknowledge);
    let mut targets = acknowledging.map(|(target, _)| target);
    let named = targets.clone().find(|target| Some(target.name().as_str()) == expected);
    named.or_else(|| targets.next())
}

fn check_expected(
    matches: &[&(CaptureTarget, Arc<Capture>)],
    expected: Option<&str>,
) -> Result<(), Failure> {
    let Some(expected) = expected else { return Ok(()) };
    if matches.iter().any(|(target, _)| target.name().as_str() == expected) {
        return Ok(());
    }
    let reason = format!("{EXPECTED_STREAM} names no topic or queue that captures the subject");
    Err(Failure::rejected(Code::Conflict, reason))
}

/// Selects the queue or partition for a copy. In a topic, the subject is the key.
fn address(
    directory: &Directory,
    target: &CaptureTarget,
    subject: &str,
    mut copy: DirectMessage,
) -> Result<(DirectTarget, DirectMessage), Failure> {
    let destination = match target {
        CaptureTarget::Topic(name) => {
            copy.record.envelope.key = Some(subject.to_owned());
            directory.topics.get(name).and_then(|topic| DirectTarget::partition(topic, subject))
        }
        CaptureTarget::Queue(name) => {
            directory.queues.get(name).map(|queue| DirectTarget::queue(queue))
        }
        _ => None,
    };
    Ok((destination.ok_or_else(Failure::deleted)?, copy))
}

impl CopyReporter {
    fn report(self, result: Result<Option<Position>, &Failure>) {
        match result {
            Ok(Some(Position { is_duplicate: true, .. })) => {}
            Ok(_) => self.metrics.captured().inc(),
            Err(failure) => {
                self.metrics.capture_lost(failure.loss).inc();
                let source = format_args!("the capture of {}", self.target);
                // The reason can name a token, and `/readyz` needs none.
                self.losses.record(&source, &failure.code.as_str());
            }
        }
        if let Some(span) = self.span {
            end_span(span, result);
        }
        if let Some(acknowledgement) = &self.acknowledgement {
            acknowledgement.record(&self.target, result);
        }
    }
}

fn end_span(mut span: OperationSpan, result: Result<Option<Position>, &Failure>) {
    let position = match result {
        Ok(position) => position,
        Err(failure) => return span.fail(failure.code, &failure.reason),
    };
    if let (Some(span), Some(Position { partition, id, .. })) = (span.recorded(), position) {
        if let Some(partition) = partition {
            span.set("messaging.destination.partition.id", partition.to_string());
            span.set("messaging.quartet.message.offset", id);
        } else {
            span.set("messaging.message.id", id.to_string());
        }
    }
    span.succeed();
}
