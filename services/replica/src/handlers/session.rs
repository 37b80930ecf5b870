//! The session token of a response. In a sharded store, it has one position for each group.

use std::collections::BTreeMap;

use api::problem::Code;
use chassis::problem::Problem;
use http::HeaderMap;
use replication::Position;
use replication::consistency::{self, Session};
use replication::slots::{GroupTag, is_foreign};

use super::Result;
use super::input::{self, Call};
use crate::encoding::to_wire;
use crate::groups::Groups;
use crate::replica::ReplicaHandle;
use crate::replica::read::{Freshness, ReadError};
use crate::view::View;

/// Returns the token for a response that showed this group's state up to `own`.
pub(super) fn token(replica: &ReplicaHandle, request: &HeaderMap, own: Position) -> String {
    let Some(groups) = &replica.shared.groups else { return to_wire(own).text() };
    advance(groups, &replica.view(), input::tokens(request).unwrap_or_default(), own)
}

/// Like [`token`], for a read that does not visit every group. It fails if a group that has handed
/// slots to this one has discarded a write of the session, because the read may have missed that write.
pub(super) async fn checked_token(
    call: Call<'_>,
    freshness: Freshness,
    own: Position,
) -> Result<String> {
    let Call { replica, parts, .. } = call;
    let Some(groups) = &replica.shared.groups else { return Ok(to_wire(own).text()) };
    let view = replica.view();
    let tokens = input::tokens(&parts.headers)?;
    if freshness != Freshness::Eventual && check_sources(groups, &view, &tokens).is_err() {
        // The cached history of a source may end before its handover.
        Box::pin(groups.refresh()).await;
        check_sources(groups, &view, &tokens)?;
    }
    Ok(advance(groups, &view, tokens, own))
}

/// Checks each of `tokens` whose group has changed its primary between the token and a handover.
fn check_sources(groups: &Groups, view: &View, tokens: &[Position]) -> Result<()> {
    for (source, handover) in view.slots.iter().flat_map(|table| table.seen()) {
        if source == groups.me() || groups.get(source).is_none() {
            continue;
        }
        let tag = GroupTag::of(source);
        let Some(token) = tokens.iter().find(|token| GroupTag::on(**token) == Some(tag)) else {
            continue;
        };
        let token = tag.take(*token);
        if token.epoch < handover.epoch {
            check_source(groups, source, handover, token)?;
        }
    }
    Ok(())
}

/// Checks that `token` is in the history that led to the `handover` of the group `source`.
fn check_source(groups: &Groups, source: &str, handover: Position, token: Position) -> Result<()> {
    let Some(report) = groups.cached(source).filter(|report| handover <= report.at) else {
        let detail = format!(
            "cannot confirm that the session's writes survived a failover in replication group \
             `{source}`; check its nodes and retry, or discard the session token"
        );
        return Err(Problem::new(Code::SlotMoving, detail));
    };
    let Some(epochs) = &report.epochs else { return Ok(()) };
    if consistency::session(epochs, report.at, handover.index, token) == Session::Satisfied {
        return Ok(());
    }
    let common = epochs.common(token);
    Err(ReadError::HistoryLost { token, position: report.at, common }.into())
}

/// Replaces this group's part of `tokens` with `own`.
fn advance(groups: &Groups, view: &View, mut tokens: Vec<Position>, own: Position) -> String {
    // This is the replayed result of a write in another group.
    let own = if is_foreign(own) { view.visible } else { own };
    // Include the source groups' positions, so that a node that has not seen the slot move cannot
    // serve the session older data.
    let seen = view.slots.iter().flat_map(|table| table.seen());
    tokens.extend(seen.map(|(group, at)| GroupTag::of(group).put(at)));
    tokens.retain(|token| GroupTag::on(*token) != Some(groups.tag()));
    tokens.push(groups.tag().put(own));
    join(groups.tags(), tokens)
}

/// Builds a token from the newest position of each of `groups`.
pub(super) fn join(groups: impl Iterator<Item = GroupTag>, tokens: Vec<Position>) -> String {
    let mut newest: BTreeMap<GroupTag, Position> =
        groups.map(|tag| (tag, Position::default())).collect();
    for token in tokens {
        if let Some(latest) = GroupTag::on(token).and_then(|tag| newest.get_mut(&tag)) {
            *latest = token.max(*latest);
        }
    }
    let latest = newest.into_values().filter(|token| is_foreign(*token));
    let tokens: Vec<_> = latest.map(|token| to_wire(token).to_string()).collect();
    tokens.join(",")
}

#[cfg(test)]
mod tests {
    use replication::{Epoch, Index};

    use super::*;

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index: Index(index) }
    }

    #[test]
    fn session_keeps_newest_token_of_each_known_group() {
        let a = GroupTag::of("a");
        let b = GroupTag::of("b");
        let gone = GroupTag::of("gone");
        let tokens = vec![a.put(at(1, 5)), b.put(at(1, 7)), a.put(at(2, 3)), gone.put(at(9, 9))];
        let joined = join([a, b].into_iter(), tokens);
        let mut parts: Vec<_> = joined.split(',').map(str::to_owned).collect();
        let mut expected =
            [a.put(at(2, 3)), b.put(at(1, 7))].map(|token| to_wire(token).to_string());
        parts.sort();
        expected.sort();
        assert_eq!(parts, expected);
    }
}
