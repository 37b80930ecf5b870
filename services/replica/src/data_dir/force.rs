//! `--force-new-cluster`: continues from one survivor after the permanent loss of a majority.
//!
//! The survivor commits its whole log and starts a new history on top of it, with a new identity and
//! an epoch that the old group never reached. Surviving versions and session tokens stay valid, and
//! those of lost writes never match. Old members stop when they learn that their history is replaced.
//!
//! **Invariant:** the manifest records the flag last, so a crash in between repeats the procedure
//! before any write is accepted.

use std::collections::BTreeMap;
use std::sync::Arc;

use chassis::{Context, StartError};
use replication::{Epoch, Hash, Head, Index, Position};

use super::recovery::{Survivor, open_survivor, reset_durably};
use super::{
    DataDir, DirectoryError, FENCED_BY, FORCED, PEER_URLS, PREVIOUS_MEMBERS, list, membership,
};
use crate::blocking;
use crate::config::{Failover, Member, Replication, Role, Settings};
use crate::log::{self, Log};
use crate::peer::PeerConnector;
use crate::peer::report::{Reply, query_all};
use crate::peer::rpc::Members;
use crate::store::apply::BATCH_MAX;
use crate::store::engine::{Applied, Engine as _};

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
        dir.set(FORCED, None);
    } else if let Some(members) = dir.names(FORCED) {
        tracing::warn!(
            "ignoring --force-new-cluster, which has already taken effect; remove the flag"
        );
        if members == membership::configured(&config) && dir.manifest.members.len() == 1 {
            context.config = Arc::new(single_node(&config));
        }
    } else {
        check_group_is_lost(&dir, &config, connector).await?;
        context.config = Arc::new(single_node(&config));
        let now_seconds = context.clock.unix_ms() / 1000;
        dir = blocking::run(move || force(dir, &config, now_seconds)).await?;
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
    (replication.failover, replication.role) = (Failover::Static, Role::Primary);
    config
}

/// Rejects the flag while the old group can work, or if another survivor has already replaced it.
async fn check_group_is_lost(
    dir: &DataDir,
    config: &Settings,
    connector: &PeerConnector,
) -> Result<(), StartError> {
    let node = &config.base.node;
    let replication =
        Replication { members: old_members(dir, config), ..config.replication.clone() };
    let members = Members::new(&replication, node, connector.clone())?;
    let history = dir.manifest.cluster.as_ref();
    let (mut available, mut has_quorum) = (Vec::new(), false);
    let mut replies = query_all(&members);
    while let Some((member, reply)) = futures_util::StreamExt::next(&mut replies).await {
        let name = members.name(member).to_owned();
        match reply {
            Reply::Report(report) => {
                if history.is_some_and(|history| report.replaces.contains(history)) {
                    return Err(dir.fenced(&name).into());
                }
                let theirs = report.profile.log.history.map(|history| history.to_string());
                if theirs.is_some() && (history.is_none() || theirs.as_ref() == history) {
                    has_quorum |= report.has_quorum;
                    available.extend((!report.is_filling).then_some(name));
                }
            }
            Reply::OlderRelease { .. } => available.push(name),
            Reply::OtherNode { .. } | Reply::Unreachable(_) => (),
        }
    }
    let is_member = replication.members.iter().any(|member| member.name == *node);
    let is_majority = available.len() + usize::from(is_member) > replication.members.len() / 2;
    if !available.is_empty() && (is_majority || has_quorum) {
        available.sort();
        return Err(DirectoryError::MajorityAvailable { members: list(&available) }.into());
    }
    Ok(())
}

/// The recorded members, at their configured addresses where the configuration still lists them.
fn old_members(dir: &DataDir, config: &Settings) -> Vec<Member> {
    let configured = &config.replication.members;
    let recorded = dir.attribute(PEER_URLS).map(serde_json::from_str::<BTreeMap<String, String>>);
    let Some(Ok(recorded)) = recorded else { return configured.clone() };
    let member = |(name, peer_url)| {
        let current = configured.iter().find(|member| member.name == name).cloned();
        current.unwrap_or(Member { name, url: String::new(), peer_url })
    };
    recorded.into_iter().map(member).collect()
}

/// Starts the new history. Blocks on the disk.
fn force(mut dir: DataDir, config: &Settings, now_seconds: u64) -> Result<DataDir, StartError> {
    let no_data = DirectoryError::NothingToForce { dir: dir.path.clone() };
    if !dir.path.join("log").exists() && !dir.path.join("state").exists() {
        return Err(no_data.into());
    }
    let Survivor { log, engine, tail, epoch } = open_survivor(config)?;
    let failed = |error| StartError::with_source("cannot start the new history", error);
    for batch in tail.between(Index::ZERO, Index(u64::MAX), usize::MAX).chunks(BATCH_MAX) {
        engine.apply(batch).map_err(failed)?;
    }
    let Applied { head: last, birth: Some(old), mut epochs } = engine.applied() else {
        return Err(no_data.into());
    };
    dir.add_replaced([old.to_string()]);
    dir.store().map_err(StartError::from_error)?;

    let highest = epoch.max(last.position.epoch);
    let epoch = Epoch((highest.0 + EPOCH_MARGIN).max(now_seconds.min(CLOCK_EPOCH_MAX)));
    let position = Position { epoch, index: last.index().next() };
    let history = Hash(log::nonce());
    epochs.push(position);
    let head = Head { position, hash: history };
    engine.loaded(Applied { head, birth: Some(history), epochs }).map_err(failed)?;
    restart_log(&log, position)?;

    dir.record_config(&single_node(config));
    dir.set_history(history.to_string());
    dir.set(PREVIOUS_MEMBERS, None);
    dir.set(FENCED_BY, None);
    dir.set_names(FORCED, &membership::configured(config));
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

/// Makes the log continue after `position`, durably.
fn restart_log(log: &Log, position: Position) -> Result<(), StartError> {
    let writes = vec![
        log::reset_after(position.index, consensus::Term(position.epoch.0), false),
        log::hard_state(position.epoch, position.index, true),
    ];
    reset_durably(log, writes)
}
