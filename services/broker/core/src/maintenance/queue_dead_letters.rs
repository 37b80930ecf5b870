//! Moves the dead letters of a queue to its dead-letter queue or exchange, or discards them.
//!
//! An exchange is resolved at each move, and every destination deduplicates by source. A message that
//! the exchange routes nowhere is discarded and counted, and so is one that would circle forever.

use std::sync::Arc;

use chassis::jobs::Job;
use chassis::operation_span::OperationSpan;
use messaging::dispatch::PendingDeadLetter;
use messaging::ids::{MessageId, Name};
use messaging::queue::{
    DeadLetterCause, DeadLetterExchange, Queue, QueueCommand, QueueControl, QueuedMessage,
    SettleReason, Source,
};
use messaging::routing::Destination;
use tokio::sync::Mutex;

use super::MAX_DEAD_LETTERS;
use super::dead_letter::{self, DeadLetterMove};
use crate::directory::QueueHandle;
use crate::encoding::amqp::{self, Death, Metadata};
use crate::error::MessageError;
use crate::exchanges::moves::{RoutedMove, StoredCopies};
use crate::exchanges::{Exchanges, Route, Via};
use crate::queues::lifetime;
use crate::queues::send::{MoveProgress, MovedMessage};
use crate::replicas::NextRun;
use crate::route::{OnFullDisk, OpContext};
use crate::storage::log;
use crate::storage::state_machine::QueueMachine;
use crate::trace;

/// Maximum number of messages per pass. A full queue drops one for each that it stores.
const MAX_PER_PASS: usize = 1_024;
/// Maximum size of the messages that one pass moves to an exchange, unless the first is larger.
const MAX_MOVE_BYTES: u64 = 4 << 20;
/// Delay of the pass that follows one with messages.
const RECHECK_DELAY_MS: u64 = 50;

/// A message that awaits dead-lettering.
struct DoomedMessage {
    pending: PendingDeadLetter,
    cause: DeadLetterCause,
    stored: QueuedMessage,
}

enum Target {
    Queue(Name),
    Exchange { setting: DeadLetterExchange, namespace: String },
}

/// The work of one pass. Each list is ordered by id.
struct Pass {
    target: Option<Target>,
    to_move: Vec<DoomedMessage>,
    to_discard: Vec<DoomedMessage>,
    has_more: bool,
}

impl Pass {
    fn collect(queue: &Queue) -> Self {
        let options = queue.options();
        let target = match options.dead_letter_exchange.clone() {
            Some(setting) => {
                Some(Target::Exchange { setting, namespace: options.namespace.clone() })
            }
            None => queue.config().dead_letter.clone().map(Target::Queue),
        };
        let max =
            if matches!(target, Some(Target::Queue(_))) { MAX_DEAD_LETTERS } else { MAX_PER_PASS };
        let doomed = queue.doomed(max);
        let has_more = doomed.len() == max;
        let mut pass = Self { target, to_move: Vec::new(), to_discard: Vec::new(), has_more };
        let mut bytes = 0;
        for (pending, stored) in doomed {
            let cause = queue.cause_of(&pending);
            let message = DoomedMessage { pending, cause, stored };
            // A queue that SQS has created discards expired messages, even if it has a target.
            let is_dropped = cause == DeadLetterCause::Expired && queue.config().drop_expired;
            if pass.target.is_none() || is_dropped {
                pass.to_discard.push(message);
            } else if bytes < MAX_MOVE_BYTES {
                bytes += stored.size.total();
                pass.to_move.push(message);
            } else {
                pass.has_more = true;
            }
        }
        pass
    }
}

/// The result of a move.
#[derive(Default)]
struct MoveOutcome<'a> {
    stored: Vec<&'a DoomedMessage>,
    unroutable: Vec<&'a DoomedMessage>,
    /// The reason why the remaining messages were not moved.
    error: Option<MessageError>,
}

/// The state that the passes of one term share.
pub(super) struct DeadLetterRouting {
    exchanges: Arc<Exchanges>,
    stored: Mutex<StoredCopies>,
}

impl DeadLetterRouting {
    pub(super) fn new(exchanges: &Arc<Exchanges>) -> Arc<Self> {
        Arc::new(Self { exchanges: exchanges.clone(), stored: Mutex::default() })
    }
}

/// Dead-letters or discards the next batch of a queue.
pub(super) async fn drain(
    ctx: OpContext<QueueHandle>,
    job: Job,
    routing: Arc<DeadLetterRouting>,
) -> Result<NextRun, MessageError> {
    let pass = ctx.group.local(|machine: &mut QueueMachine| Pass::collect(&machine.state)).await?;
    discard(&ctx, &job, &Vec::from_iter(&pass.to_discard)).await?;
    let outcome = match &pass.target {
        _ if pass.to_move.is_empty() => MoveOutcome::default(),
        Some(Target::Queue(target)) => move_to_queue(&ctx, &pass.to_move, target).await?,
        Some(Target::Exchange { setting, namespace }) => {
            move_to_exchange(&ctx, &routing, &pass.to_move, setting, namespace).await?
        }
        None => MoveOutcome::default(),
    };
    ctx.handle.metrics.dead_lettered(outcome.stored.len() as u64);
    remove(&ctx, &job, outcome.stored.into_iter(), Some(SettleReason::DeadLettered)).await?;
    discard(&ctx, &job, &outcome.unroutable).await?;
    match outcome.error {
        Some(error) => Err(error),
        None if pass.has_more => Ok(NextRun::Now),
        None if pass.to_move.is_empty() && pass.to_discard.is_empty() => Ok(NextRun::Due(None)),
        // Only the first dead letter wakes the job, so those that arrived during this pass have not.
        None => Ok(NextRun::Due(Some(ctx.node().now_ms() + RECHECK_DELAY_MS))),
    }
}

/// Removes messages that go nowhere, and counts each under its cause.
async fn discard(
    ctx: &OpContext<QueueHandle>,
    job: &Job,
    messages: &[&DoomedMessage],
) -> Result<(), MessageError> {
    let reason_of = |message: &DoomedMessage| match message.cause {
        DeadLetterCause::Expired => Some(SettleReason::Expired),
        DeadLetterCause::MaxLength => None,
        _ => Some(SettleReason::Discarded),
    };
    for reason in [Some(SettleReason::Discarded), Some(SettleReason::Expired), None] {
        let selected = messages.iter().copied().filter(|message| reason_of(message) == reason);
        remove(ctx, job, selected, reason).await?;
    }
    Ok(())
}

/// Removes messages from the queue. Without a reason, they count as dropped.
async fn remove<'a>(
    ctx: &OpContext<QueueHandle>,
    job: &Job,
    messages: impl Iterator<Item = &'a DoomedMessage>,
    reason: Option<SettleReason>,
) -> Result<(), MessageError> {
    let items: Vec<_> =
        messages.map(|message| (message.pending.id, message.pending.attempts)).collect();
    if items.is_empty() {
        return Ok(());
    }
    match reason {
        Some(why) => ctx.propose(&QueueCommand::Settle { why, items }, OnFullDisk::Allow).await?,
        None => lifetime::propose(ctx, &QueueControl::Drop { items }).await?,
    };
    job.progress();
    // The next message of the same group can be delivered now.
    ctx.handle.route.wake();
    Ok(())
}

async fn read_moves(
    ctx: &OpContext<QueueHandle>,
    messages: &[DoomedMessage],
) -> Result<Vec<DeadLetterMove>, MessageError> {
    let stored: Vec<_> =
        messages.iter().map(|message| (MessageId(message.pending.id), &message.stored)).collect();
    let records = log::read_queued(&ctx.group, &stored, &ctx.node().entry_cache).await?;
    let moves = messages.iter().zip(records).map(|(message, record)| DeadLetterMove {
        pending: message.pending.clone(),
        cause: message.cause,
        record,
        from: Source { group: ctx.group.id().0, subscription: 0, message: message.pending.id },
        source: format!("queue/{}", ctx.handle.name),
        source_id: message.pending.id.to_string(),
        priority: message.stored.priority,
        group: message.stored.group,
    });
    Ok(moves.collect())
}

async fn move_to_queue<'a>(
    ctx: &OpContext<QueueHandle>,
    messages: &'a [DoomedMessage],
    target: &Name,
) -> Result<MoveOutcome<'a>, MessageError> {
    let partial = dead_letter::store(&ctx.router, target, read_moves(ctx, messages).await?).await?;
    let end = partial.as_ref().map_or(u64::MAX, |partial| partial.from);
    Ok(MoveOutcome {
        stored: messages.iter().filter(|message| message.pending.id < end).collect(),
        unroutable: Vec::new(),
        error: partial.map(|partial| partial.error),
    })
}

async fn move_to_exchange<'a>(
    ctx: &OpContext<QueueHandle>,
    routing: &DeadLetterRouting,
    messages: &'a [DoomedMessage],
    setting: &DeadLetterExchange,
    namespace: &str,
) -> Result<MoveOutcome<'a>, MessageError> {
    let dead_letters = read_moves(ctx, messages).await?;
    let envelopes = dead_letters.iter().map(|dead_letter| &dead_letter.record.envelope);
    let shown = if setting.exchange.is_empty() { "amq.default" } else { &setting.exchange };
    let shown =
        Name::extended(format!("{namespace}{shown}")).unwrap_or_else(|_| ctx.handle.name.clone());
    let span = OperationSpan::start(trace::dead_letter(&dead_letters[0].source, &shown, envelopes));
    let route_and_store = async {
        let mut outcome = MoveOutcome::default();
        let mut routed = Vec::new();
        let moves = route(ctx, &routing.exchanges, dead_letters, setting, namespace).await?;
        for (message, routed_move) in messages.iter().zip(moves) {
            if routed_move.destinations.is_empty() {
                outcome.unroutable.push(message);
            } else {
                outcome.stored.push(message);
                routed.push(routed_move);
            }
        }
        let mut stored = routing.stored.lock().await;
        let MoveProgress { count, full } =
            routing.exchanges.store_moved(&routed, &mut stored).await;
        outcome.stored.truncate(count);
        Ok(MoveOutcome { error: full, ..outcome })
    };
    let moved: Result<_, MessageError> = span.instrument(route_and_store).await;
    match &moved {
        Ok(MoveOutcome { error: None, .. }) => span.succeed(),
        Ok(MoveOutcome { error: Some(error), .. }) | Err(error) => span.fail(error.code(), error),
    }
    moved
}

/// Finds the destinations of each message, except the queues in which it would circle.
async fn route(
    ctx: &OpContext<QueueHandle>,
    exchanges: &Exchanges,
    dead_letters: Vec<DeadLetterMove>,
    setting: &DeadLetterExchange,
    namespace: &str,
) -> Result<Vec<RoutedMove>, MessageError> {
    let readdress = |dead_letter| readdress(ctx, dead_letter, setting, namespace);
    let messages: Vec<MovedMessage> = dead_letters.into_iter().map(readdress).collect();
    let via = match setting.exchange.as_str() {
        "" => Some(Via::Default { namespace: namespace.to_owned() }),
        // No exchange has an invalid name.
        exchange => Name::extended(format!("{namespace}{exchange}")).ok().map(Via::Exchange),
    };
    let mut resolved = vec![Vec::new(); messages.len()];
    if let Some(via) = via {
        let mut routes = Vec::with_capacity(messages.len());
        for message in &messages {
            let envelope = &message.record.envelope;
            routes.push((Route { via: via.clone(), keys: amqp::routing_keys(envelope) }, envelope));
        }
        resolved = exchanges.resolve(&routes).await?;
    }
    let moves = messages.into_iter().zip(resolved).map(|(message, mut destinations)| {
        let envelope = &message.record.envelope;
        destinations.retain(|destination| match destination {
            Destination::Queue(name) => {
                !amqp::is_cycle(envelope, without_namespace(name, namespace))
            }
            _ => true,
        });
        RoutedMove { message, destinations }
    });
    Ok(moves.collect())
}

/// Records the move in the message's headers, and addresses the message to the exchange.
fn readdress(
    ctx: &OpContext<QueueHandle>,
    mut dead_letter: DeadLetterMove,
    setting: &DeadLetterExchange,
    namespace: &str,
) -> MovedMessage {
    let now = ctx.node().now_ms();
    let queue = without_namespace(&ctx.handle.name, namespace);
    let envelope = &mut dead_letter.record.envelope;
    // The queue's level may be lower than the priority with which the message was published.
    let published = Metadata::new(envelope, queue, dead_letter.priority).properties.priority;
    dead_letter.priority = published.unwrap_or(dead_letter.priority);
    let death = Death {
        queue,
        reason: match dead_letter.cause {
            DeadLetterCause::DeliveryLimit => "delivery_limit",
            cause => cause.as_str(),
        },
        time_ms: ctx.node().skew().to_wall(now),
        exchange: &setting.exchange,
        routing_key: setting.routing_key.as_deref(),
    };
    amqp::dead_letter(envelope, death);
    dead_letter.into_message(now, u8::MAX)
}

fn without_namespace<'a>(name: &'a Name, namespace: &str) -> &'a str {
    name.as_str().strip_prefix(namespace).unwrap_or(name.as_str())
}
