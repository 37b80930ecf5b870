//! The state that all live publishers and subscribers of a broker share.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chassis::Context;
use chassis::budget::{Budget, Charge};
use consensus::NodeId;
use messaging::live::InboxRule;
use mutex::{RwLock, RwLockReadGuard};
use runtime::Spawn as _;
use telemetry::metrics::Registry;

use super::LiveSettings;
use super::capture::Captures;
use super::metrics::Metrics;
use super::reply_grants::GrantsByToken;
use super::table::Table;
use crate::config::Settings;
use crate::losses::{LossKind, RecentLosses};
use crate::memory::{BacklogBudget, BacklogShare};
use crate::node::Node;

/// The live subjects of one broker.
pub struct Hub {
    pub(super) node: NodeId,
    /// `None` in unit tests.
    pub(super) captures: Option<Arc<Captures>>,
    pub(super) metrics: Metrics,
    pub(super) reply_grants: GrantsByToken,
    /// `None` in unit tests.
    budget: Option<Budget>,
    /// `None` in unit tests.
    memory: Option<BacklogBudget>,
    /// `None` in unit tests.
    losses: Option<Arc<RecentLosses>>,
    settings: LiveSettings,
    max_message_bytes: usize,
    table: RwLock<Table>,
    /// A copy of [`Table::generation`], which a publisher reads without the lock.
    generation: CacheLine<AtomicU64>,
    next_id: CacheLine<AtomicU64>,
    /// Read-locked by each publish to a queue group. It is never locked while the table is.
    group_publishes: CacheLine<RwLock<()>>,
}

/// A value that shares its cache line with no other field.
#[repr(align(128))]
struct CacheLine<T>(T);

impl Hub {
    pub(crate) fn new(
        context: &Context<Settings>,
        node: &Node,
        captures: Arc<Captures>,
    ) -> Arc<Self> {
        let has_tokens = context.token_verifier().is_some();
        let inboxes = if has_tokens { InboxRule::Private } else { InboxRule::Public };
        let hub = Arc::new(Self {
            captures: Some(captures),
            budget: Some(context.budget().clone()),
            memory: Some(node.memory.clone()),
            losses: Some(node.losses.clone()),
            ..Self::detached(node.id(), &context.config, inboxes, &context.metrics)
        });
        if has_tokens {
            let expiring = hub.clone();
            let expire = async move { expiring.reply_grants.expire().await };
            context.tasks.spawn_until("expire_reply_grants", context.stop.clone(), expire);
        }
        hub
    }

    /// Creates a hub that has no captures and no memory budget.
    pub(super) fn detached(
        node: NodeId,
        config: &Settings,
        inboxes: InboxRule,
        registry: &Registry,
    ) -> Self {
        let table = Table::new(inboxes);
        Self {
            node,
            captures: None,
            budget: None,
            memory: None,
            losses: None,
            metrics: Metrics::new(registry),
            reply_grants: GrantsByToken::default(),
            settings: config.live,
            max_message_bytes: config.broker.max_message_bytes.try_into().unwrap_or(usize::MAX),
            generation: CacheLine(AtomicU64::new(table.generation())),
            table: RwLock::new(table),
            next_id: CacheLine(AtomicU64::new(1)),
            group_publishes: CacheLine(RwLock::default()),
        }
    }

    pub const fn settings(&self) -> &LiveSettings {
        &self.settings
    }

    /// Returns the limit on the [size](super::Message::size) of a message.
    pub const fn max_message_bytes(&self) -> usize {
        self.max_message_bytes
    }

    /// Counts and reports a subscriber that its protocol has disconnected for reading too slowly.
    pub fn count_slow_subscriber(&self, protocol: &'static str, subscriber: &dyn Display) {
        self.metrics.slow_subscribers.with(&[protocol]).inc();
        if let Some(losses) = &self.losses {
            let cause = "it read too slowly, so its pending messages were dropped";
            losses.add(LossKind::SlowSubscriber, subscriber, 1, &cause);
        }
    }

    /// Reports the messages that the link to `broker` has dropped.
    pub(super) fn report_link_drops(&self, broker: &str, count: u64, cause: &str) {
        if let Some(losses) = &self.losses {
            losses.add(LossKind::LinkDrop, &format_args!("broker `{broker}`"), count, &cause);
        }
    }

    /// Returns an empty charge to the memory budget.
    pub(super) fn charge(&self) -> Charge {
        self.budget.as_ref().map_or_else(Charge::current, Budget::charge)
    }

    /// Returns an empty share of the budget for backlogs.
    pub(super) fn backlog_share(&self) -> BacklogShare {
        self.memory.as_ref().map(BacklogBudget::share).unwrap_or_default()
    }

    /// Returns a number that is not 0, and that this hub has not returned before.
    pub(super) fn next_id(&self) -> u64 {
        self.next_id.0.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.0.load(Ordering::Acquire)
    }

    pub(super) fn table(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read()
    }

    /// Returns the guard that a publisher holds from the lookup of a route with a queue group until
    /// the message is queued.
    pub(super) fn begin_group_publish(&self) -> RwLockReadGuard<'_, ()> {
        self.group_publishes.0.read()
    }

    /// Waits for the publishers that may still draw a member that the table no longer has. Each of them
    /// only has to copy one message.
    pub(super) fn wait_for_group_publishes(&self) {
        drop(self.group_publishes.0.write());
    }

    /// Changes the table, and invalidates the routes that the change affects.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = self.table.write();
        let result = change(&mut table);
        // An unconditional store would take the cache line from every publisher.
        if table.generation() != self.generation() {
            self.generation.0.store(table.generation(), Ordering::Release);
        }
        self.metrics.subscriptions.set_count(table.subscriptions());
        self.metrics.index_bytes.set_count(table.bytes() as u64);
        result
    }
}
