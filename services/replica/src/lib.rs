//! The replica service: a primary-replica key-value store over HTTP.
//!
//! A write's way: `handlers/kv` makes a [`write::Write`] of it, `replica` hands it to the owner
//! task ([`driver`]), the core (`replication::Primary`) gives it a position, the log makes it
//! durable while [`peer`] streams it to the replicas, and the writer is answered when its level
//! is reached. Committed entries then reach the [`engine`] on a thread of its own ([`apply`]).
//! A read's way is shorter: the published [`view`] has what it needs.
//!
//! **Invariant:** durable before visible. A reader sees nothing that a crash of this node could
//! take back, and a strong reader nothing that the loss of a minority could.
//! **Invariant:** the engine holds only committed entries; the rest is in the [`overlay`].
//! **Invariant:** readers and slow replicas never wait for, or hold up, the owner task.
//!
//! `docs/design/replica-testing.md` maps known failures of replicated stores to the tests that cover them;
//! `docs/design/engine.md` says why the records are in fjall.

mod config;

mod handlers;

mod replica;

mod forward;
mod groups;
mod survey;
mod write;

mod driver;

mod data_dir;
mod divergence;
mod log;
mod time;
mod view;

mod encoding;
mod failover;
mod migration;
mod open;
mod peer;
mod restore;
mod store;
mod stream;

use std::process::ExitCode;
use std::sync::Arc;

use chassis::clock_file::ClockFile;
use chassis::{Context, Given, Service, StartError};
use telemetry::trace::WithContext as _;
use tokio::sync::{oneshot, watch};

pub use config::{Config, Failover, Group, Member, Replication, Role, Store};

use divergence::Comparison;
use driver::Driver;
use failover::lease::Keeper;
use failover::promotion::Promotion;
use forward::Forward;
use groups::Groups;
use peer::Ways;
use peer::rpc::Members;
use replica::metrics::Metrics;
use replica::{ReplicaHandle, Shared};
use stream::follow::Follower;
use stream::serve::Server;
use survey::{Survey, SurveyTask};
use view::{Side, View};

/// `main` of `quartet-replica`.
#[must_use]
pub fn run() -> ExitCode {
    let given = Given::to_process();
    match given.arguments.get(1).is_some_and(|first| first == "restore") {
        true => restore::run(given.arguments),
        false => chassis::run_given(given, start),
    }
}

/// Opens what is on disk and starts serving it.
pub async fn start(mut context: Context<Config>) -> Result<Service, StartError> {
    let (tasks, trust) = (context.tasks.clone(), Arc::clone(&context.peer_trust));
    let ways = Ways { tasks, trust, process: peer::Process::new(&context.config) };
    // Before `prepare` narrows the member list: old members must get through to learn of their fencing.
    let hosts = context.config.replication.hosts();
    context.members.set(move |is| hosts.iter().any(|host| is(host)));
    let mut dir = data_dir::prepare(&mut context, &ways).await?;
    let (config, node) = (Arc::clone(&context.config), context.node.clone());
    let clock = context.clock.clone();
    let open = move || open::open(config, node, clock, &mut dir).map(|parts| (parts, dir));
    let opened = tokio::task::spawn_blocking(open).await;
    let (parts, dir) =
        opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?;
    let (recent, generations, led) = (parts.recent.clone(), parts.generations.clone(), parts.led);
    let Assembled { driver, replica, members, keeper } = assemble(&context, parts, &ways)?;
    let Shared { view, inbox, survey, promotion, .. } = &*replica.shared;
    let survey_task = SurveyTask::new(&context, survey.clone(), inbox.clone(), dir, led);
    record_time(&context, replica.shared.time.clone());
    let mut failed = run_owner(driver, &context);
    let fenced = survey_task.spawn(&context).await;
    begun(view.clone(), &mut failed).await?;
    survey::publish_cluster_id(&context, view.clone());
    look_after_the_primary(&context, keeper, promotion, led);
    if context.config.replication.may_follow() {
        let follower = Follower::new(&replica, generations.clone(), ways.clone());
        context.tasks.spawn(follower.run(context.stop.clone()));
    }
    let comparison = Comparison::new(&replica, members, generations, ways);
    context.tasks.spawn(comparison.clone().run(context.stop.clone()));
    if replica.shared.groups.is_some() {
        context.tasks.spawn(groups::look_after(replica.clone(), context.stop.clone()).untraced());
    }
    let server = Server::new(&replica, recent, context.draining.clone());
    let others = handlers::sharding(replica.clone(), context.tasks.clone());
    let (public, front) = handlers::public(replica, comparison.clone(), context.draining.clone());
    Ok(Service {
        front: Some(front),
        public,
        peer: Some(handlers::peer(server, context.tasks.clone(), comparison).merge(others)),
        openapi: handlers::openapi(),
        failed: Box::pin(async move {
            tokio::select! {
                Ok(reason) = fenced => reason,
                failure = failed => failure.unwrap_or_else(|_| "stopped".to_owned()),
            }
        }),
    })
}

/// The components of a node, before any of its tasks runs.
struct Assembled {
    driver: Driver,
    replica: ReplicaHandle,
    members: Members,
    keeper: Option<Keeper>,
}

/// Connects the components, and registers their metrics and readiness checks.
fn assemble(
    context: &Context<Config>,
    parts: driver::Parts,
    ways: &Ways,
) -> Result<Assembled, StartError> {
    let (log, digests) = (parts.log.clone(), parts.digests.clone());
    let (marks, urgent) = (parts.marks.clone(), parts.urgent.subscribe());
    let (room, discarded) = (parts.room.clone(), parts.discarded.clone());
    let (time, holds) = (parts.time.clone(), parts.holds.clone());
    let writes = parts.to_writes.clone();
    let (driver, inbox, view) = Driver::new(parts);
    let replication = &context.config.replication;
    let forward = Forward::new(&context.node, replication, &context.trust)?;
    let members =
        Members::new(replication, &context.node, ways.clone())?.with_profile(view.clone());
    let survey = Survey::new(Arc::clone(&context.config), members.clone(), view.clone());
    let groups = Groups::new(context)?;
    let metrics = Metrics::new(&context.metrics);
    let promotion =
        Promotion::new(members.clone(), inbox.clone(), view.clone(), (context, &metrics));
    let (keeper, lease) = Keeper::configured(context, &promotion, &view)?.unzip();
    let replica = ReplicaHandle {
        shared: Arc::new(Shared {
            config: Arc::clone(&context.config),
            read_limits: replica::read_limits::ReadLimits::default(),
            node: context.node.clone(),
            clock: context.clock.clone(),
            time,
            holds,
            inbox,
            writes,
            view,
            urgent,
            log,
            digests,
            marks,
            forward,
            groups,
            metrics: metrics.clone(),
            room,
            discarded,
            promotion,
            survey,
            lease,
        }),
    };
    metrics.watch(replica.clone(), &context.metrics);
    replica::ready::checks(&context.health, &replica);
    Ok(Assembled { driver, replica, members, keeper })
}

/// Starts what sees to it that the group has a primary, where its members choose it.
fn look_after_the_primary(
    context: &Context<Config>,
    keeper: Option<Keeper>,
    promotion: &Promotion,
    led: bool,
) {
    if let Some(keeper) = keeper {
        context.tasks.spawn(keeper.run(context.draining.clone()).untraced());
    } else if promotion.elects() {
        let offers = led || context.config.replication.role == Role::Primary;
        context.tasks.spawn(promotion.clone().resume(offers, context.stop.clone()));
    }
}

/// Records the group time for the next start.
fn record_time(context: &Context<Config>, time: time::GroupTime) {
    let file = ClockFile::new(&context.config.base.data_dir, context.clock.clone());
    context.tasks.spawn(file.record(move || time.now_ms(), context.stop.clone()));
}

/// Runs the owner task. What it returns resolves when the process must end.
fn run_owner(driver: Driver, context: &Context<Config>) -> oneshot::Receiver<String> {
    let (failed, failure) = oneshot::channel();
    let stop = context.stop.clone();
    context.tasks.spawn(async move {
        match driver.run(stop.clone()).await {
            // Its sender must outlive the process's orderly end.
            Ok(()) => stop.cancelled().await,
            Err(error) => {
                let _ = failed.send(chain(&error));
            }
        }
    });
    failure
}

/// Waits until a primary's epoch has begun: then it takes writes.
async fn begun(
    mut view: watch::Receiver<Arc<View>>,
    failed: &mut oneshot::Receiver<String>,
) -> Result<(), StartError> {
    tokio::select! {
        _ = view.wait_for(|view| !matches!(view.side, Side::Primary { open: false, .. })) => Ok(()),
        failure = failed => Err(StartError::new(failure.unwrap_or_else(|_| "stopped".to_owned()))),
    }
}

/// An error with its causes, in one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
