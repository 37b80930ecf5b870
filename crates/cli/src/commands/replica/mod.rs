//! `quartet replica`: replication, failover, batches, counters, snapshots and sharding. Puts, deletes
//! and listings are handled by `quartet kv --store replica`.

mod batch;
mod copy_limit;
mod elements;
mod import_redis;
mod keys;
mod member;
mod sharded_snapshot;
mod snapshot;
mod status;
mod verifier;
mod wait;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use api::replica::{
    ChangeKind, DemoteRequest, DigestResponse, KeyChange, KeyChangeEvent, MoveSlots, MovingSlots,
    Position, PromoteRequest, Promoted, SlotMove, Verification,
};
use clap::Subcommand;
use client::http::Events;
use client::replica::decode_key;
use client::request::Request;
use serde::{Deserialize, Serialize};

pub(super) use self::elements::item_text;
use super::copy_wait::{WaitArgs, WaitLimit, copies_in, print_copies};
use super::pages::Pages;
use super::{Session, or_dash};
use crate::http::{self, HttpError};
use crate::output::{Listing, Output, Table, say};

#[derive(Debug, Subcommand)]
pub(crate) enum ReplicaCommand {
    /// Show a node's role, log position and lag; on the primary, also those of each replica.
    Status,
    /// List, add and remove the members of a replication group, without a restart.
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Print the digest of a node's data, which is equal on all nodes at the same log position.
    Digest {
        /// Log position to compute the digest at, past or future. Default: the current one.
        #[arg(long, value_name = "EPOCH:INDEX")]
        at: Option<Position>,
    },
    /// Apply several writes atomically, optionally under conditions.
    ///
    /// Example: quartet replica batch --put a=1 --delete b --absent a
    Batch(batch::BatchArgs),
    /// Read several keys from one consistent view.
    Get(keys::GetArgs),
    /// List the elements of a Redis hash, list, set, sorted set or stream, in pages.
    Elements(elements::ElementsArgs),
    /// Atomically add to the integer in a key, and print the sum. A missing key counts as 0.
    Increment(keys::IncrementArgs),
    /// Set or remove the TTL of a key without changing its value.
    Ttl(keys::TtlArgs),
    /// Stream committed changes.
    Changes {
        /// Start after this log position; 0:0 is the start of the log. Default: only new changes.
        #[arg(long, value_name = "EPOCH:INDEX")]
        from: Option<Position>,
        /// Show only keys that start with this prefix.
        #[arg(long)]
        prefix: Option<String>,
        /// Exit after this many log entries.
        #[arg(long, value_name = "N")]
        max: Option<u64>,
    },
    /// Save a consistent snapshot of all keys to a file, without blocking writes.
    Snapshot {
        /// Output file, or - for stdout. An existing file is replaced only by a complete, verified
        /// snapshot.
        file: PathBuf,
        /// Save only this replication group. Default: all groups.
        #[arg(long, value_name = "GROUP")]
        group: Option<String>,
        /// Save the node's own state even if it is not caught up, for example without a quorum.
        /// The snapshot may lack acknowledged writes.
        #[arg(long)]
        stale: bool,
    },
    /// Create a data directory from a snapshot (requires quartet-replica on this machine).
    Restore {
        /// Snapshot file, as written by `quartet replica snapshot`.
        file: PathBuf,
        /// Data directory to create. It must be empty or not exist. A snapshot of a sharded store
        /// creates DIR/GROUP for each group.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Restore only this group of a sharded store, directly into the data directory.
        #[arg(long, value_name = "GROUP")]
        group: Option<String>,
    },
    /// Copy the keys of a running Redis with their TTLs, and verify the copy.
    ///
    /// Prints each key that it cannot copy, and then exits with 1. If the replica has keys that the
    /// source lacks, it prints them and changes nothing. It never writes to the source.
    /// A large collection or a stream appears under its name only once it is complete.
    ImportRedis(import_redis::ImportArgs),
    /// Make a node the primary.
    ///
    /// If the current primary is healthy, it steps down first. Writes wait during the switchover.
    Promote {
        /// Node to promote. Default: the node that receives the request.
        node: Option<String>,
    },
    /// Make the primary step down in favor of a replica.
    Demote {
        /// Node to promote. Default: the most up-to-date replica.
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Show or change the bandwidth limit of full resyncs, also of running ones.
    CopyLimit(copy_limit::CopyLimitArgs),
    /// List writes that a former primary discarded because the new primary did not have them.
    Discarded,
    /// Compare the digests of all members at one log position.
    ///
    /// Exits with 1 if the members differ or cannot all be compared. A follower that is not a
    /// member is included only if --endpoint points to it.
    Verify {
        /// Also reread every record on each node to detect disk corruption.
        #[arg(long)]
        count: bool,
        /// Verify only this replication group. Default: all groups.
        #[arg(long, value_name = "GROUP")]
        group: Option<String>,
    },
    /// Show the hash slots of each replication group and the running migrations.
    Slots {
        /// Show only the slot and group of this key.
        #[arg(long)]
        key: Option<String>,
    },
    /// Migrate hash slots to another replication group while they stay available.
    Move {
        /// Slots to migrate, as numbers and ranges, such as 0-99,512.
        #[arg(required_unless_present_any = ["cancel", "adopt"])]
        slots: Option<String>,
        /// Destination group.
        #[arg(long, value_name = "GROUP", required_unless_present_any = ["cancel", "adopt"])]
        to: Option<String>,
        /// Cancel all migrations. Slots that have already moved stay with their new group.
        #[arg(long, conflicts_with_all = ["slots", "to", "wait"])]
        cancel: bool,
        /// Assign all ownerless slots, without keys, to the first group. Use it after a group has
        /// permanently lost its data.
        #[arg(long, conflicts_with_all = ["slots", "to", "cancel", "wait"])]
        adopt: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Distribute the hash slots evenly over all replication groups.
    Rebalance(WaitArgs),
    /// Wait for the running resyncs, new members and slot migrations, and show their progress.
    Wait(WaitLimit),
}

/// Timeout of `verify --count`, which rereads every record. By default, no service spends longer on
/// a request.
const COUNT_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn run(session: &Session, command: ReplicaCommand) -> anyhow::Result<()> {
    let replica = session.replica()?;
    match command {
        ReplicaCommand::Status => status::run(session).await,
        ReplicaCommand::Member(command) => Box::pin(member::run(session, command)).await,
        ReplicaCommand::Digest { at } => {
            let digest = session.call(replica.digest(at)).await?;
            let Some(DigestResponse { at, digest, .. }) = digest else { return Ok(()) };
            say!("{digest} at {at}");
            Ok(())
        }
        ReplicaCommand::ImportRedis(args) => Box::pin(import_redis::run(session, args)).await,
        ReplicaCommand::Batch(args) => batch::run(session, args).await,
        ReplicaCommand::Get(args) => keys::get(session, args).await,
        ReplicaCommand::Elements(args) => Box::pin(elements::run(session, args)).await,
        ReplicaCommand::Increment(args) => keys::increment(session, args).await,
        ReplicaCommand::Ttl(args) => keys::ttl(session, args).await,
        ReplicaCommand::Changes { from, prefix, max } => {
            let request = replica.changes(from, prefix.as_deref().map(str::as_bytes));
            changes(session, request, max.unwrap_or(u64::MAX)).await
        }
        ReplicaCommand::Snapshot { file, group, stale } => {
            let groups = selected_groups(session, group).await?;
            Box::pin(snapshot::snapshot(session, &file, &groups, stale)).await
        }
        ReplicaCommand::Restore { file, data_dir, group } => {
            snapshot::restore(session, &file, &data_dir, group).await
        }
        ReplicaCommand::Promote { node } => {
            change_primary(session, replica.promote(&PromoteRequest { node })).await
        }
        ReplicaCommand::Demote { to } => {
            change_primary(session, replica.demote(&DemoteRequest { to })).await
        }
        ReplicaCommand::CopyLimit(args) => Box::pin(copy_limit::run(session, args)).await,
        ReplicaCommand::Discarded => discarded(session).await,
        ReplicaCommand::Verify { count, group } => verify(session, count, group).await,
        ReplicaCommand::Slots { key } => slots(session, key).await,
        ReplicaCommand::Move { cancel: true, .. } => {
            let request = MoveSlots { cancel: true, ..MoveSlots::default() };
            session.execute(replica.move_slots(&request), "cancelled all slot migrations").await
        }
        ReplicaCommand::Move { adopt: true, .. } => {
            let request = MoveSlots { adopt: true, ..MoveSlots::default() };
            let request = replica.move_slots(&request);
            let Some(response) = session.call(request).await? else { return Ok(()) };
            let adopted = Some(response.adopted).filter(|slots| !slots.is_empty());
            say!("adopted slots: {}", or_dash(adopted));
            Ok(())
        }
        ReplicaCommand::Move { slots, to, wait, .. } => {
            migrate(session, &MoveSlots { slots, to, ..MoveSlots::default() }, wait).await
        }
        ReplicaCommand::Rebalance(wait) => {
            migrate(session, &MoveSlots { rebalance: true, ..MoveSlots::default() }, wait).await
        }
        ReplicaCommand::Wait(limit) => Box::pin(wait::settled(session, limit)).await,
    }
}

async fn change_primary(session: &Session, request: Request<Promoted>) -> anyhow::Result<()> {
    let Some(Promoted { node }) = session.call(request).await? else { return Ok(()) };
    say!("{node} is the primary");
    Ok(())
}

/// Returns the `named` group, or else all groups of a sharded store. The result is empty for an
/// unsharded store.
async fn selected_groups(session: &Session, named: Option<String>) -> anyhow::Result<Vec<String>> {
    if let Some(named) = named {
        return Ok(vec![named]);
    }
    let table = http::fetch(session.replica()?.slots(None)).await?;
    let groups: Vec<_> = table.groups.into_iter().map(|group| group.name).collect();
    Ok(if groups.len() == 1 { Vec::new() } else { groups })
}

async fn verify(session: &Session, count: bool, group: Option<String>) -> anyhow::Result<()> {
    let groups = selected_groups(session, group).await?;
    if groups.is_empty() {
        return verify_group(session, count, None).await;
    }
    let mut problems = Vec::new();
    for group in groups {
        if session.output == Output::Table {
            say!("group {group}");
        }
        let verified = verify_group(session, count, Some(&group)).await;
        problems.extend(verified.err().map(|error| format!("group {group}: {error:#}")));
    }
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

async fn verify_group(session: &Session, count: bool, group: Option<&str>) -> anyhow::Result<()> {
    let mut request = session.replica()?.verify(group, count);
    if count {
        request = request.timeout(COUNT_TIMEOUT);
    }
    let result = http::fetch(request).await?;
    match session.output {
        Output::Json => session.output.json(&GroupVerification { group, verification: &result })?,
        Output::Table => print_verification(&result),
    }
    if !result.equal {
        bail!("verification failed at {}: a node differs or could not be checked", result.at);
    }
    Ok(())
}

/// The JSON output of `verify` for one group. `group` is absent for an unsharded store.
#[derive(Serialize)]
struct GroupVerification<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a str>,
    #[serde(flatten)]
    verification: &'a Verification,
}

/// Prints one line per changed key, or with `--output json` one per atomic log entry.
async fn changes(session: &Session, request: Request<Events>, max: u64) -> anyhow::Result<()> {
    let mut events = request.open().await.map_err(HttpError::from)?;
    for _ in 0..max {
        let event = events.next().await.context("the change feed failed")?;
        if session.output == Output::Json {
            say!("{}", event.data);
            continue;
        }
        let event: KeyChangeEvent = serde_json::from_str(&event.data)?;
        for row in change_rows(event) {
            crate::output::event(row.join("  ").trim_end());
        }
    }
    Ok(())
}

fn print_verification(result: &Verification) {
    let mut table = Table::new(["NODE", "DIGEST", "HISTORY", "RECORDS"]);
    for node in &result.nodes {
        let records = match (&node.problem, node.adds_up) {
            (Some(problem), _) => problem.clone(),
            (None, Some(true)) => "intact".to_owned(),
            (None, Some(false)) => "corrupt".to_owned(),
            (None, None) => "-".to_owned(),
        };
        let digest = or_dash(node.digest.as_ref());
        let history = or_dash(node.history.as_ref());
        table.row([node.node.clone(), digest, history, records]);
    }
    table.print();
    if result.equal {
        say!("all nodes are equal at {}", result.at);
    }
}

/// A page of discarded writes, with the elements that the released type lacks.
#[derive(Deserialize)]
struct DiscardedPage {
    items: Vec<KeyChangeEvent>,
    next: Option<Position>,
}

async fn discarded(session: &Session) -> anyhow::Result<()> {
    let mut table = Table::new(["POSITION", "CHANGE", "KEY", "VALUE"]);
    let mut pages = Pages::new("items");
    let mut after = None;
    loop {
        let response = http::send(session.replica()?.discarded(after)).await?;
        pages.add(http::json_value(&response)?);
        let page: DiscardedPage = serde_json::from_slice(&response.reply().body)?;
        page.items.into_iter().flat_map(change_rows).for_each(|row| table.row(row));
        if page.next.is_none() {
            return pages.print(session.output, &table);
        }
        after = page.next;
    }
}

async fn slots(session: &Session, key: Option<String>) -> anyhow::Result<()> {
    let has_key = key.is_some();
    let request = session.replica()?.slots(key.as_deref().map(str::as_bytes));
    let response = http::send(request).await?;
    let Some(result) = session.render(&response)? else { return Ok(()) };
    if has_key {
        say!("slot {} in group {}", or_dash(result.slot), or_dash(result.group));
        return Ok(());
    }
    Listing::of(&result.groups)
        .column("GROUP", |group| &group.name)
        .column("SLOTS", |group| group.count)
        .column("PRIMARY", |group| or_dash(group.primary.as_ref()))
        .column("PROBLEM", |group| or_dash(group.problem.as_ref()))
        .print();
    Listing::of(&result.ranges)
        .column("FIRST", |range| range.first)
        .column("LAST", |range| range.last)
        .column("GROUP", |range| &range.group)
        .column("EPOCH", |range| range.epoch)
        .print();
    if !result.moves.is_empty() {
        print_moves(result.moves);
    }
    print_copies(&copies_in(&response)?);
    Ok(())
}

async fn migrate(session: &Session, request: &MoveSlots, wait: WaitArgs) -> anyhow::Result<()> {
    let print = |response: &MovingSlots| {
        if response.moves.is_empty() {
            say!("no slots need to move");
        } else {
            print_moves(response.moves.clone());
        }
    };
    let response = session.show(session.replica()?.move_slots(request), print).await?;
    let Some(limit) = wait.limit() else { return Ok(()) };
    Box::pin(wait::migrated(session, limit, &response.moves)).await
}

fn print_moves(moves: Vec<SlotMove>) {
    let mut table = Table::new(["FROM", "TO", "COUNT", "SLOTS", "COPIED"]);
    for SlotMove { from, to, slots, count, records } in moves {
        table.row([from, to, count.to_string(), slots, or_dash(records)]);
    }
    table.print();
}

/// Returns the position, kind, key and value of each change.
fn change_rows(event: KeyChangeEvent) -> impl Iterator<Item = [String; 4]> {
    event.changes.into_iter().map(move |KeyChange { change, collection, .. }| {
        let kind = match change.op {
            ChangeKind::Put => "put",
            ChangeKind::Delete => "delete",
            ChangeKind::Expire => "expire",
        };
        let value = match collection {
            Some(collection) => elements::change_text(&collection),
            None => change.value.or(change.value_base64).unwrap_or_default(),
        };
        [event.position.to_string(), kind.to_owned(), readable_key(change.key), value]
    })
}

/// Decodes a key of a response for display. A key that is not UTF-8 stays encoded.
pub(super) fn readable_key(encoded: String) -> String {
    String::from_utf8(decode_key(&encoded)).unwrap_or(encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_decoded_only_if_utf8() {
        assert_eq!(readable_key("a%20b/%C3%BC%2520".into()), "a b/\u{fc}%20");
        assert_eq!(readable_key("%FF".into()), "%FF");
    }
}
