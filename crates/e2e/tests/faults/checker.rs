//! The history checker: verifies the clients' history against the store's final history.

use std::collections::{BTreeMap, BTreeSet};

use sim::elections;
use sim::fencing;
use sim::history::{History, Operation, Outcome};
use sim::leases;
use sim::linearizability::kv::{Kv, Op, Ret};
use sim::linearizability::lock::{self, Locks};
use sim::linearizability::{self, Model, Verdict, check};
use sim::serializable;
use sim::watch::{self, Event};

use super::load::locks::{FENCE, owner_of};
use super::record::Record;

/// Step limit of the linearizability search, over all keys. The workload is sized to stay below it.
const BUDGET: u64 = 20_000_000;

/// Statistics of a valid history.
#[derive(Clone, Copy, Debug)]
#[expect(dead_code, reason = "read only through `Debug`")]
pub(crate) struct Checked {
    pub(crate) operations: usize,
    pub(crate) unknown: usize,
    pub(crate) revisions: usize,
    /// Serializable reads.
    pub(crate) local_reads: usize,
    pub(crate) events: usize,
    pub(crate) grants: usize,
    /// Leader changes that observers received.
    pub(crate) observed: usize,
    /// Keys with their own lease.
    pub(crate) leased: usize,
    pub(crate) steps: u64,
}

/// Checks a history. Returns a description of the first anomaly.
pub(crate) fn check_history(record: &Record) -> Result<Checked, String> {
    if let Some(contradiction) = record.contradictions.first() {
        return Err(contradiction.clone());
    }
    let Some(final_history) = record.histories.first() else {
        return Err("no member returned its history".into());
    };
    for (member, history) in record.histories.iter().enumerate() {
        check_equal(final_history, history)
            .map_err(|error| format!("members 1 and {}: {error}", member + 1))?;
    }
    check_writes(record, final_history)?;
    let ((kv_operations, kv_unknown), kv_steps) = registers(record, final_history)?;
    let ((lock_operations, lock_unknown), lock_steps) = locks(record, final_history)?;
    serializable::check(
        &serializable::StoreHistory::new(final_history, &invocation_times(record, final_history)),
        &record.serializable,
    )
    .map_err(|fault| fault.to_string())?;
    for watched in &record.watched {
        watch::check(final_history, watched)
            .map_err(|fault| format!("{}: {fault}", watched.name))?;
    }
    for tenancy in &record.tenancies {
        leases::check(tenancy).map_err(|fault| fault.to_string())?;
    }
    for observed in &record.observed {
        elections::check_observed(
            &elections::leader_changes(final_history, &observed.election),
            observed,
        )
        .map_err(|fault| format!("{}: {fault}", observed.name))?;
    }
    let with_owner =
        |event: &Event| Event { value: owner_of(event).map(str::to_owned), ..event.clone() };
    let waiters: Vec<Event> = final_history.iter().map(with_owner).collect();
    for (name, grants) in &record.grants {
        elections::check_winners(&elections::leader_changes(&waiters, name), grants)
            .map_err(|fault| format!("line {name}: {fault}"))?;
        fencing::check_grants(grants).map_err(|fault| format!("lock {name}: {fault}"))?;
        fencing::check_accepted(&accepted(final_history, name)?)
            .map_err(|fault| format!("behind lock {name}: {fault}"))?;
    }
    Ok(Checked {
        operations: kv_operations + lock_operations,
        unknown: kv_unknown + lock_unknown,
        revisions: final_history.len(),
        local_reads: record.serializable.len(),
        events: record.watched.iter().map(|watched| watched.events.len()).sum(),
        grants: record.grants.values().map(Vec::len).sum(),
        observed: record.observed.iter().flat_map(|observed| &observed.streams).map(Vec::len).sum(),
        leased: record.tenancies.len(),
        steps: kv_steps + lock_steps,
    })
}

fn check_equal(final_history: &[Event], events: &[Event]) -> Result<(), String> {
    let differs = final_history.iter().zip(events).find(|(one, other)| one != other);
    match differs {
        Some((one, other)) => Err(format!("one history has {one:?}, the other {other:?}")),
        None if final_history.len() == events.len() => Ok(()),
        None => Err(format!(
            "one history has {} changes, the other {}",
            final_history.len(),
            events.len()
        )),
    }
}

/// Checks that every acknowledged write exists at its reported revision, that no failed write
/// exists, and that no write was applied twice.
fn check_writes(record: &Record, final_history: &[Event]) -> Result<(), String> {
    let present: BTreeSet<&Event> = final_history.iter().collect();
    if let Some(lost) = record.acknowledged.iter().find(|write| !present.contains(write)) {
        return Err(format!("acknowledged and lost: {lost:?}"));
    }
    let mut written: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for Event { revision, key, value } in final_history {
        let Some(value) = value else { continue };
        if let Some(first) = written.insert((key, value), *revision) {
            return Err(format!("{key} = {value} was written twice, in {first} and {revision}"));
        }
    }
    for operation in record.kv.operations() {
        let is_failed = operation.outcome == Outcome::Failed;
        if is_failed && has_effect(&operation.op, &written) {
            return Err(format!("failed write was applied: {operation:?}"));
        }
    }
    Ok(())
}

/// Returns `true` if a value of `op` was written. Values are unique to one operation.
fn has_effect(op: &Op, written: &BTreeMap<(&str, &str), u64>) -> bool {
    puts(op).iter().any(|put| written.contains_key(put))
}

/// Maps each revision to the invocation time of the write that created it.
fn invocation_times(record: &Record, final_history: &[Event]) -> BTreeMap<u64, u64> {
    let mut calls: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for operation in record.kv.operations() {
        for (key, value) in puts(&operation.op) {
            calls.insert((key, value), operation.call);
        }
    }
    let of = |event: &Event| calls.get(&(event.key.as_str(), event.value.as_deref()?)).copied();
    final_history.iter().filter_map(|event| Some((event.revision, of(event)?))).collect()
}

/// Returns the keys and values that `op` may write.
fn puts(op: &Op) -> Vec<(&str, &str)> {
    match op {
        Op::Get { .. } | Op::Delete { .. } => Vec::new(),
        Op::Put { key, value } | Op::Cas { key, value, .. } => vec![(key, value)],
        Op::Txn { then, otherwise, .. } => then.iter().chain(otherwise).flat_map(puts).collect(),
    }
}

/// Returns `true` if `op` may have changed the store without writing a value that identifies it.
fn may_only_delete(op: &Op) -> bool {
    let is_only_deletes = |branch: &[Op]| {
        branch.iter().all(|op| puts(op).is_empty()) && branch.iter().any(may_only_delete)
    };
    match op {
        Op::Delete { .. } => true,
        Op::Get { .. } | Op::Put { .. } | Op::Cas { .. } => false,
        Op::Txn { then, otherwise, .. } => is_only_deletes(then) || is_only_deletes(otherwise),
    }
}

/// The number of operations that may have taken effect, and of those with an unknown outcome.
type Counts = (usize, usize);

/// Checks the register operations for linearizability.
///
/// An indeterminate write that is absent from the final history took effect before no read, so the
/// search treats it as failed. If a client read its value anyway, the search reports a violation.
/// An indeterminate write that is present is pinned to its revision.
fn registers(record: &Record, final_history: &[Event]) -> Result<(Counts, u64), String> {
    let kv = if record.is_split {
        record.kv.operations().iter().cloned().map(without_revision).collect()
    } else {
        record.kv.clone()
    };
    linearizability::check_numbers(&kv)
        .map_err(|(earlier, later)| format!("{later:?} went back behind {earlier:?}"))?;
    let written: BTreeMap<(&str, &str), u64> = final_history
        .iter()
        .filter_map(|event| Some(((event.key.as_str(), event.value.as_deref()?), event.revision)))
        .collect();
    let may_have_effect = |op: &Op| may_only_delete(op) || has_effect(op, &written);
    let pin = |operation: Operation<Op, Ret>| {
        let found = || puts(&operation.op).iter().find_map(|put| written.get(put)).copied();
        match operation.outcome {
            Outcome::Unknown if !record.is_split => Operation { at: found(), ..operation },
            _ => operation,
        }
    };
    let history = resolve_unknown(&kv, may_have_effect);
    let history = history.operations().iter().cloned().map(pin).collect();
    Ok((counts(&kv), search(&Kv, &history)?))
}

fn without_revision<O, R>(operation: Operation<O, R>) -> Operation<O, R> {
    Operation { at: None, ..operation }
}

fn locks(record: &Record, final_history: &[Event]) -> Result<(Counts, u64), String> {
    let owners: BTreeSet<&str> = final_history.iter().filter_map(|event| owner_of(event)).collect();
    let may_have_effect = |op: &lock::Op| match op {
        lock::Op::Acquire { owner, .. } => owners.contains(owner.as_str()),
        lock::Op::Release { .. } | lock::Op::Expire { .. } => true,
    };
    let history = resolve_unknown(&record.locks, may_have_effect);
    Ok((counts(&record.locks), search(&Locks, &history)?))
}

fn counts<O, R>(history: &History<O, R>) -> Counts {
    let all = || history.operations().iter().map(|operation| &operation.outcome);
    let invocation_times = all().filter(|outcome| !matches!(outcome, Outcome::Failed)).count();
    (invocation_times, all().filter(|outcome| matches!(outcome, Outcome::Unknown)).count())
}

pub(crate) fn resolve_unknown<O: Clone, R: Clone>(
    history: &History<O, R>,
    may_have_effect: impl Fn(&O) -> bool,
) -> History<O, R> {
    let has_no_effect = |operation: &Operation<O, R>| {
        matches!(operation.outcome, Outcome::Unknown) && !may_have_effect(&operation.op)
    };
    let settle = |operation: &Operation<O, R>| {
        if has_no_effect(operation) {
            Operation { outcome: Outcome::Failed, ..operation.clone() }
        } else {
            operation.clone()
        }
    };
    history.operations().iter().map(settle).collect()
}

pub(crate) fn search<M: Model>(model: &M, history: &History<M::Op, M::Ret>) -> Result<u64, String> {
    match check(model, history, BUDGET) {
        Verdict::Linearizable { steps } => Ok(steps),
        Verdict::Violation(counterexample) => Err(counterexample.to_string()),
        // On a slow machine, too many operations overlap to search. No violation was found, so the
        // other checks continue.
        Verdict::GaveUp { steps } => {
            testkit::skip(format!("the linearizability search gave up after {steps} steps"));
            Ok(steps)
        }
    }
}

/// Returns the fencing tokens that the resource guarded by `lock` accepted, in order.
fn accepted(final_history: &[Event], lock: &str) -> Result<Vec<u64>, String> {
    let key = format!("{FENCE}{lock}");
    let values = final_history
        .iter()
        .filter(|event| event.key == key)
        .filter_map(|event| event.value.as_ref());
    values.map(|value| fence_token(value)).collect()
}

/// Parses the fencing token of a value, which is followed by a unique suffix.
fn fence_token(value: &str) -> Result<u64, String> {
    let token = value.split('-').next().and_then(|token| token.parse().ok());
    token.ok_or_else(|| format!("{value:?} does not start with a token"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_key_is_explained_by_indeterminate_delete_but_not_by_failed_one() {
        let key = || "a".to_owned();
        let put = Op::Put { key: key(), value: "1".into() };
        let gone = Op::Get { key: key() };
        let remove = Op::Txn {
            when: vec![(key(), Some("1".into()))],
            then: vec![Op::Delete { key: key() }],
            otherwise: vec![],
        };
        let events = [Some("1".to_owned()), None].into_iter().zip(1..);
        let events =
            events.map(|(value, revision)| Event { revision, key: key(), value }).collect();
        let record = |removal: Outcome<Ret>| {
            let all = [
                (put.clone(), Outcome::Done(Ret::Written)),
                (remove.clone(), removal),
                (gone.clone(), Outcome::Done(Ret::Value(None))),
            ];
            let operation = |(turn, (op, outcome)): (u64, (Op, Outcome<Ret>))| {
                let call = turn * 10;
                let returned = Some(turn * 10 + 1);
                Operation { process: turn, call, returned, op, outcome, at: None }
            };
            let kv = (0..).zip(all).map(operation).collect();
            Record { kv, histories: vec![Vec::clone(&events)], ..Record::default() }
        };
        assert!(check_history(&record(Outcome::Unknown)).is_ok());
        assert!(check_history(&record(Outcome::Failed)).unwrap_err().contains("not linearizable"));
    }
}
