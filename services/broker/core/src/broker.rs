//! The composition of the broker's features, through which every protocol reaches the core.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use chassis::Context;
use chassis::jobs::Jobs;
use client::webhook::Caller;
use tokio::sync::watch;

use crate::backup::Backups;
use crate::catalog::CatalogAdmin;
use crate::cluster::{ClusterAdmin, Member};
use crate::config::{Limits, Settings};
use crate::consumer_groups::ConsumerGroups;
use crate::consumers::Consumers;
use crate::direct_replies::{DirectReplies, Mailboxes};
use crate::exchanges::Exchanges;
use crate::idempotency::Idempotency;
use crate::live::capture::Captures;
use crate::live::link::LocalBroker;
use crate::live::{Hub, Links};
use crate::losses::RecentLosses;
use crate::memory::{BacklogBudget, CopyWindow};
use crate::node::{Activity, Node};
use crate::peer_ops::PeerOps;
use crate::queues::Queues;
use crate::request_reply::RequestReply;
use crate::route::{Departures, Peers, Router};
use crate::sessions::Sessions;
use crate::storage::entry_cache::EntryCache;
use crate::storage_limits::StorageLimiter;
use crate::streams::Streams;
use crate::subscriptions::Subscriptions;
use crate::topics::Topics;
use crate::trace::{LateLookups, MessageTracer};
use crate::transactions::Transactions;
use crate::webhooks::Webhooks;

/// One instance of each feature. No feature depends on this type.
pub struct Broker {
    pub node: Arc<Node>,
    pub(crate) router: Arc<Router>,
    pub limits: Limits,
    /// The URL that this broker advertises to clients.
    pub client_url: String,
    pub catalog: Arc<CatalogAdmin>,
    pub idempotency: Idempotency,
    pub storage_limiter: Arc<StorageLimiter>,
    pub topics: Topics,
    pub subscriptions: Subscriptions,
    pub consumer_groups: ConsumerGroups,
    pub transactions: Transactions,
    pub queues: Queues,
    pub exchanges: Arc<Exchanges>,
    pub sessions: Arc<Sessions>,
    pub consumers: Consumers,
    pub request_reply: RequestReply,
    pub direct_replies: DirectReplies,
    pub live: Arc<Hub>,
    pub live_links: Arc<Links>,
    pub captures: Arc<Captures>,
    pub losses: Arc<RecentLosses>,
    pub streams: Arc<Streams>,
    pub webhooks: Arc<Webhooks>,
    pub cluster: ClusterAdmin,
    pub backups: Backups,
}

impl Broker {
    pub(crate) fn new(
        context: &Context<Settings>,
        member: &Member,
        client_url: String,
        webhook_caller: Caller,
        activity: Activity,
    ) -> Self {
        let config = &context.config;
        let limits = config.broker.clone();
        let router = new_router(context, member, activity);
        let node = router.node.clone();
        let catalog = Arc::new(CatalogAdmin::new(&router, limits.default_replicas));
        let storage_limiter = Arc::new(StorageLimiter::new(&router, &context.metrics));
        let queues = Queues::new(&router, storage_limiter.clone());
        let streams =
            Streams::new(&router, catalog.clone(), limits.max_waiters, storage_limiter.clone());
        let topics = Topics::new(&router, storage_limiter.clone());
        let exchanges = Arc::new(Exchanges::new(
            &router,
            queues.clone(),
            topics.clone(),
            storage_limiter.clone(),
            &context.metrics,
        ));
        let losses = node.losses.clone();
        let captures = Captures::start(&node, exchanges.clone(), losses.clone(), &context.metrics);
        let live = Hub::new(context, &node, captures.clone());
        let (live_links, direct_replies) = new_links(context, &router, live.clone());
        let consumer_groups =
            ConsumerGroups::new(&router, catalog.clone(), &config.consumer_groups);
        let transactions = Transactions::new(
            &router,
            catalog.clone(),
            topics.clone(),
            consumer_groups.clone(),
            &config.transactions,
            &context.metrics,
        );
        Self {
            idempotency: Idempotency::new(&node),
            topics,
            subscriptions: Subscriptions::new(&router),
            consumer_groups,
            consumers: Consumers::new(&router, context.budget().clone()),
            request_reply: RequestReply::new(
                &router,
                catalog.clone(),
                queues.clone(),
                direct_replies.clone(),
            ),
            direct_replies,
            live,
            live_links,
            captures,
            losses,
            exchanges,
            streams: Arc::new(streams),
            sessions: Arc::new(Sessions::new(&router, catalog.clone())),
            webhooks: Arc::new(Webhooks::new(&router, catalog.clone(), webhook_caller, config)),
            cluster: ClusterAdmin::new(&router, member.local.data_dir.clone(), context),
            backups: Backups::new(&router, transactions.clone()),
            transactions,
            storage_limiter,
            queues,
            catalog,
            client_url,
            limits,
            router,
            node,
        }
    }

    /// Resolves during a graceful shutdown, when the groups that have a successor are handed over.
    pub async fn handed_over(&self) {
        self.router.departures.handed_over.cancelled().await;
    }

    /// Returns the dispatcher for the requests of other brokers.
    pub(crate) fn peer_ops(&self) -> PeerOps {
        PeerOps {
            router: self.router.clone(),
            storage_limiter: self.storage_limiter.clone(),
            catalog: self.catalog.clone(),
            sessions: self.sessions.clone(),
            backup_sessions: self.backups.sessions.clone(),
            endpoints: self.webhooks.endpoints.clone(),
            live_links: self.live_links.clone(),
            shards: self.consumer_groups.shards.clone(),
            transaction_shards: self.transactions.shards.clone(),
        }
    }
}

/// Creates the links between brokers, and the direct replies that travel on them.
fn new_links(
    context: &Context<Settings>,
    router: &Arc<Router>,
    hub: Arc<Hub>,
) -> (Arc<Links>, DirectReplies) {
    let cluster = context.config.cluster.members.id();
    let local = LocalBroker::new(&router.node, cluster, context.peer_trust.clone());
    let mailboxes = Arc::<Mailboxes>::default();
    let links = Links::new(local, hub, mailboxes.clone(), &context.metrics);
    (links.clone(), DirectReplies::new(router, links, mailboxes))
}

fn new_router(context: &Context<Settings>, member: &Member, activity: Activity) -> Arc<Router> {
    let config = &context.config;
    let node = Arc::new(Node {
        name: context.node.as_str().into(),
        activity,
        groups: member.local.groups.clone(),
        entry_cache: EntryCache::default(),
        fan_out_window: CopyWindow::for_transfers(),
        memory: BacklogBudget::register(context),
        catalog: member.catalog.clone(),
        directory: watch::Sender::new(Arc::default()),
        common_version: AtomicU32::new(0),
        elections: watch::Sender::default(),
        behind: watch::Sender::new(None),
        clock: context.clock.clone(),
        time: member.time.clone(),
        tasks: context.tasks.clone(),
        jobs: Jobs::new(context),
        losses: RecentLosses::register(&context.health, &context.clock),
        tracer: MessageTracer::new(config.base.telemetry.messaging.clone()),
        late_lookups: LateLookups::new(context.tasks.clone()),
        progress: context.progress().clone(),
        draining: context.draining.clone(),
        stop: context.stop.clone(),
    });
    Arc::new(Router {
        node,
        peers: Peers::new(config.cluster.members.id(), Arc::clone(&context.peer_trust)),
        departures: Departures::default(),
        election_timeout: Duration::from_millis(config.cluster.members.election_ms),
    })
}
