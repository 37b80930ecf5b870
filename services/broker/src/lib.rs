//! The broker: topics, subscriptions and queues over HTTP.
//!
//! The rules are in `messaging`, as state machines; `raft-node` drives them over one log. Here
//! they meet: a request becomes a command or a look at a machine, and waits for what it needs.
//!
//! ```text
//! handlers ─▶ publish, send ─▶ group.propose ─▶ log ─▶ apply ─▶ offsets, ids
//!          ─▶ receive, pull ─▶ wait ─▶ group.local (who holds what) ─▶ bodies read from the log
//!          ─▶ settle ─────────▶ group.local, then for acks group.propose
//! push ──────────────▶ takes and settles as consumers do, where a partition is led
//! keeper (one per group, where it is led): reports deliveries, gives up, redelivers, trims
//! ```
//!
//! A group may live on other brokers: see [`route`] for who carries out an operation, [`host`] for
//! what a copy does here, [`cluster`] for which copies are here.
//!
//! **Invariant:** a publish, a send and an ack are answered after the log has them on disk.
//! **Invariant:** a message is removed from a queue only after its dead-letter queue has it.
//! **Invariant:** a delivery costs no write of its own; see the delivery rules in `messaging`.
//! **Invariant:** a consumer that leaves before its answer leaves its messages to the next.

mod config;
mod directory;
mod error;
mod metrics;
mod time;

mod backlog;
mod broker;
mod catalog;

mod sqs;
mod streams;

mod webhooks;

mod maintenance;
mod request_reply;
mod trace;

mod backup;
mod cluster;
mod replicas;
mod route;

mod delivery;
mod encoding;
mod handlers;
mod peer_ops;
mod queues;
mod storage;
mod subscriptions;
mod topics;

use std::process::ExitCode;
use std::sync::atomic::Ordering;

use chassis::{Context, Given, Service, StartError};

pub use config::{Cluster, Config, Limits};
pub use raft_node::InitialState;

use crate::broker::Broker;
use crate::cluster::{Member, Mover, Planner, Reconcile};
use crate::route::Late;
use crate::webhooks::Pushing;

/// Runs `quartet-broker`. It is in the library so that the start future is compiled only once.
#[must_use]
pub fn run() -> ExitCode {
    let given = Given::to_process();
    if given.arguments.get(1).is_some_and(|first| first == "restore") {
        return backup::restore::run(given.arguments);
    }
    chassis::run_given(given, start)
}

/// Opens the log, serves what the catalog says, and hands over the router.
pub async fn start(context: Context<Config>) -> Result<Service, StartError> {
    open(context).await.map(|(_, service)| service)
}

async fn open(context: Context<Config>) -> Result<(Broker, Service), StartError> {
    // First of all, since calls are refused from the start.
    handlers::faces(&context.faces);
    context.bounds.set(handlers::BOUNDS);
    let pushing = Pushing::new(&context.config)?;
    let late = Late::default();
    let mut member = Member::open(&context, &late).await?;
    let groups = &member.groups;
    chassis::log::observe(groups.wal(), &context.metrics, &context.health);
    let failed = groups.failed();
    let misplaced = member.monitor_data_dir(&context).await;
    let broker = Broker::new(&context, &member, pushing);
    let mut reconcile = Reconcile::new(&broker);
    if let Some(recovery) = member.recovery.take() {
        cluster::recover_groups(&broker, &mut reconcile, recovery).await?;
    }
    if member.is_alone {
        // Whoever is alone serves everything from the first request on.
        match reconcile.follow().await {
            Ok(()) => broker.directory().whole.set(),
            Err(error) => {
                tracing::error!(%error, "cannot apply the catalog");
                member.catch_up(&broker);
            }
        }
    } else {
        member.catch_up(&broker);
    }
    context.tasks.spawn(reconcile.run());
    context.tasks.spawn(Planner::new(&broker).run());
    context.tasks.spawn(Mover::new(&broker).run());
    context.tasks.spawn(route::listen(broker.clone()));
    context.tasks.spawn(cluster::count_orphans(broker.clone()));
    late.set(&broker);
    let (ended, removed) = (member.catalog.ended(), member.keep(&context));
    let fenced = member.entrance.fenced(&member.groups);
    context.tasks.spawn(member.leave(broker.clone()));
    cluster::watch_leader(broker.clone(), &context.health);
    watch_logs(&context, &broker);
    notice(&context, &broker);
    backlog::register(&context.metrics, &broker);
    let (public, front) = handlers::public(broker.clone());
    let service = Service {
        peer: None,
        front: Some(front),
        public,
        openapi: handlers::openapi(),
        failed: Box::pin(async move {
            tokio::select! {
                failure = failed => failure.to_string(),
                failure = ended => {
                    format!("the catalog failed: {failure}; restart this broker to rebuild its \
                        corrupt data from the other brokers, if there are any")
                }
                fenced = fenced => fenced.to_string(),
                Ok(removed) = removed => removed.to_string(),
                Ok(error) = misplaced => error.to_string(),
            }
        }),
    };
    Ok((broker, service))
}

/// `/readyz` names the partitions and queues that are not served, and why.
fn watch_logs(context: &Context<Config>, broker: &Broker) {
    let broker = broker.clone();
    context.health.probe("logs", move || {
        let unserved = broker.directory().unserved().next();
        match unserved.or_else(|| broker.shared.behind.borrow().clone()) {
            None => Ok(()),
            Some(reason) => Err(reason),
        }
    });
}

/// What somebody should look after, and what is no reason to send clients elsewhere: every broker
/// would say the same, or none would serve any better.
fn notice(context: &Context<Config>, broker: &Broker) {
    let of = broker.clone();
    context.health.notice("clock", move || match of.wrong_clock() {
        None => Ok(()),
        Some(what) => Err(what),
    });
    let of = broker.clone();
    context.health.notice("copies", move || {
        of.check_no_lost_groups()?;
        match of.shared.orphans.load(Ordering::Relaxed) {
        0 => Ok(()),
        count => Err(format!(
            "{count} replicas in this broker's log belong to no topic or queue; to reclaim their \
             space, drain and remove the broker, move its data directory aside, and add it again"
        )),
    }});
}
