//! `--force-new-cluster`: continues from one survivor after the permanent loss of a majority.
//!
//! The survivor commits its whole log and starts a new history on top of it, with a new identity and
//! an epoch that the old group never reached. Surviving versions and session tokens stay valid, and
//! those of lost writes never match. Old members stop when they learn that their history is replaced.
//! A group of a sharded store compares its slots with the other groups before it serves them.
//!
//! **Invariant:** the manifest records the flag last, so a crash in between repeats the procedure
//! before any write is accepted.

use std::sync::Arc;

use chassis::{Context, StartError};
use erased::SortErased as _;
use futures_util::StreamExt as _;
use replication::members::{MemberList, MemberLog};
use replication::{Epoch, Hash, Head, Index, Position};

use super::recovery::{Survivor, open_survivor, reset_durably};
use super::{DataDir, DirectoryError, list, membership};
use crate::blocking;
use crate::config::{Failover, Member, Role, Settings};
use crate::log::{self, Log};
use crate::membership::{Membership, configured_list};
use crate::peer::PeerConnector;
use crate::peer::report::{Reply, query_all};
use crate::peer::rpc::Members;
use crate::store::apply::BATCH_MAX;
use crate::store::engine::{Applied, DecodedEntry, Engine, EngineError};
use crate::store::{ancestors, member_list, slot_table};

/// Lower bound on the distance to the highest epoch that the survivor knows. The lost members may
/// have started later epochs.
const EPOCH_MARGIN: u64 = 1024;
/// Limit on an epoch taken from the clock: with sharding, an epoch has 32 bits.
const CLOCK_EPOCH_MAX: u64 = 0xf000_0000;

/// Checks the data directory against the configuration and applies `--force-new-cluster`.
///
/// While the flag is in effect, this replaces `context.config` with that of a single node.
pub(crate) async fn prepare(
    context: &mut Context<Settings>,
    connector: &PeerConnector,
) -> Result<DataDir, StartError> {
    let config = Arc::clone(&context.config);
    let mut dir = DataDir::load(&config)?;
    if !context.config.base.force_new_cluster {
        dir.clear_forced();
    } else if let Some(members_when_forced) = dir.members_when_forced() {
        // A supervisor restarts the node with the same flags, which must not start another history.
        tracing::warn!(
            "ignoring --force-new-cluster, which has already taken effect; remove the flag"
        );
        // The node stays alone until the operator removes the flag or edits the member list.
        let is_list_unchanged = members_when_forced == membership::configured(&config);
        if is_list_unchanged && dir.manifest.members.len() == 1 {
            context.config = Arc::new(single_node(&config));
        }
    } else {
        check_group_is_lost(&dir, &config, connector).await?;
        context.config = Arc::new(single_node(&config));
        let now_seconds = context.clock.unix_ms() / 1000;
        dir = blocking::run("start_new_history", move || {
            start_new_history(dir, &config, now_seconds)
        })
        .await?;
    }
    dir.check(&context.config)?;
    Ok(dir)
}

/// The configuration with this node as the only member and the primary.
fn single_node(config: &Settings) -> Settings {
    let mut config = config.clone();
    let replication = &mut config.replication;
    replication.members.retain(|member| member.name == config.base.node);
    replication.follow.clear();
    replication.failover = Failover::Static;
    replication.role = Role::Primary;
    config
}

/// Rejects the flag while the old group can work, or if another survivor has already replaced it.
async fn check_group_is_lost(
    dir: &DataDir,
    config: &Settings,
    connector: &PeerConnector,
) -> Result<(), StartError> {
    let node = &config.base.node;
    let old = dir.member_list().unwrap_or_else(|| configured_list(&old_members(dir, config)));
    let voters = MemberList::configured(old.voters().cloned().collect());
    let voter_count = voters.members.len();
    // This node counts toward a majority too, unless it is a follower or a learner.
    let is_voter = voters.find(node).is_some();
    // The source of a follower need not be a voter.
    let replication = single_node(config).replication;
    let old_group = Membership::new(&replication, node, MemberLog::new(voters), dir.addresses());
    let members = Members::new(&replication, node, old_group, connector.clone());
    let mut others = survey_old_group(dir, &members).await?;
    let is_majority = others.available.len() + usize::from(is_voter) > voter_count / 2;
    if !others.available.is_empty() && (is_majority || others.has_working_primary) {
        others.available.sort_erased();
        return Err(DirectoryError::MajorityAvailable { members: list(&others.available) }.into());
    }
    Ok(())
}

/// The other members of the old group that still respond.
#[derive(Default)]
struct OtherMembers {
    /// The names of those that could vote in an election.
    available: Vec<String>,
    /// One of them is a primary with a connected majority.
    has_working_primary: bool,
}

/// Queries the other members. Fails if one of them has already replaced this node's history.
async fn survey_old_group(
    dir: &DataDir,
    members: &Members,
) -> Result<OtherMembers, DirectoryError> {
    let own_history = dir.manifest.cluster.as_ref();
    let mut others = OtherMembers::default();
    let mut replies = query_all(members);
    while let Some((member, reply)) = replies.next().await {
        let name = member.name;
        let report = match reply {
            Reply::Report(report) => report,
            // Its log is unknown, so the safe assumption is that it can vote.
            Reply::OlderRelease { .. } => {
                others.available.push(name);
                continue;
            }
            Reply::OtherNode { .. } | Reply::Unreachable(_) => continue,
        };
        if own_history.is_some_and(|history| report.replaces.contains(history)) {
            return Err(dir.fenced(&name));
        }
        // A member with an empty log or another history has none of the old group's writes.
        let Some(member_history) = report.profile.log.history else { continue };
        if own_history.is_some_and(|history| *history != member_history.to_string()) {
            continue;
        }
        others.has_working_primary |= report.has_quorum;
        if !report.is_filling {
            others.available.push(name);
        }
    }
    Ok(others)
}

/// The recorded members, at their configured addresses where the configuration still lists them.
///
/// The operator may already have removed the lost members from the configuration, and a majority of
/// that shorter list would prove nothing.
fn old_members(dir: &DataDir, config: &Settings) -> Vec<Member> {
    let configured = &config.replication.members;
    let Some(peer_urls) = dir.recorded_peer_urls() else { return configured.clone() };
    let mut members = Vec::new();
    for (name, peer_url) in peer_urls {
        let current = configured.iter().find(|member| member.name == name).cloned();
        members.push(current.unwrap_or(Member { name, url: String::new(), peer_url }));
    }
    members
}

/// Returns an epoch that the old group has not reached, although its lost members may have held
/// elections that this node never saw. Epochs grow far more slowly than the clock's seconds.
fn unused_epoch(highest_known: Epoch, now_seconds: u64) -> Epoch {
    let by_margin = highest_known.0 + EPOCH_MARGIN;
    let by_clock = now_seconds.min(CLOCK_EPOCH_MAX);
    Epoch(by_margin.max(by_clock))
}

/// Commits the whole log, and starts the new history after it. Blocks on the disk.
fn start_new_history(
    mut dir: DataDir,
    config: &Settings,
    now_seconds: u64,
) -> Result<DataDir, StartError> {
    let no_data = DirectoryError::NothingToForce { dir: dir.path.clone() };
    if !dir.path.join("log").exists() && !dir.path.join("state").exists() {
        return Err(no_data.into());
    }
    let Survivor { log, engine, tail, epoch: recorded_epoch } = open_survivor(config)?;
    let engine_error = |error| StartError::with_source("cannot start the new history", error);
    // Any entry of the log may have been acknowledged, even if this node has not seen its commit.
    let unapplied = tail.between(Index::ZERO, Index(u64::MAX), usize::MAX);
    for batch in unapplied.chunks(BATCH_MAX) {
        engine.apply(batch).map_err(engine_error)?;
    }
    let Applied { head: last, history: Some(old_history), mut epochs } = engine.applied() else {
        return Err(no_data.into());
    };
    // The engine is about to forget the old history, which the node needs to fence the old members.
    dir.add_replaced([old_history.to_string()]);
    dir.store().map_err(StartError::from_error)?;

    // The new history starts with a position of its own, whose random hash is its identity.
    let epoch = unused_epoch(recorded_epoch.max(last.position.epoch), now_seconds);
    let position = Position { epoch, index: last.index().next() };
    let history = Hash(log::nonce());
    epochs.push(position);
    let head = Head { position, hash: history };
    engine.loaded(Applied { head, history: Some(history), epochs }).map_err(engine_error)?;
    member_list::remove(&engine).map_err(engine_error)?;
    if !config.replication.groups.is_empty() {
        slot_table::suspend(&engine).map_err(engine_error)?;
    }
    record_ancestors(&engine, &dir).map_err(engine_error)?;
    restart_log(&log, position)?;

    dir.record_config(&single_node(config));
    dir.set_history(history.to_string());
    dir.forget_members();
    dir.clear_fence();
    dir.mark_forced(&membership::configured(config));
    dir.store().map_err(StartError::from_error)?;
    tracing::warn!(
        last_position = %last.position,
        cluster_id = %history,
        "forced a new cluster with this node as its only member; writes after last_position are \
         lost, even if they were acknowledged. replication.members applies again at the first \
         start without --force-new-cluster, and the other members need new data directories"
    );
    Ok(dir)
}

/// Adds the replaced histories to the group's ancestors, durably. They come from the manifest, which
/// also has those of an attempt that a crash has interrupted.
fn record_ancestors(engine: &impl Engine, dir: &DataDir) -> Result<(), EngineError> {
    let mut all = ancestors::decode(engine.get(&ancestors::key())?);
    for history in dir.replaced_histories() {
        if !all.contains(&history) {
            all.push(history);
        }
    }
    let head = engine.applied().head;
    let mutations = vec![ancestors::mutation(&all, head.position)];
    engine.apply(&[Arc::new(DecodedEntry { head, mutations, check: None })])?;
    engine.persist()
}

/// Makes the log continue after `position`, durably.
fn restart_log(log: &Log, position: Position) -> Result<(), StartError> {
    let writes = vec![
        log::reset_after(position.index, consensus::Term(position.epoch.0), false),
        log::hard_state(position.epoch, position.index, true),
    ];
    reset_durably(log, writes)
}
