//! Self-test of the checker: a valid history with one injected anomaly must be rejected.

use sim::history::{History, Operation, Outcome};
use sim::linearizability::kv::{Op, Ret};
use sim::linearizability::lock;
use sim::seeds;
use sim::serializable::Read;
use sim::watch::Watched;
use testkit::eventually;

use crate::checker::check_history;
use crate::record::Record;
use crate::run::Run;
use crate::valid_history;

#[test]
fn checker_detects_every_injected_anomaly() {
    check_history(&valid_history::record()).unwrap();
    for (anomaly, inject, words) in CLIENT_ANOMALIES.into_iter().chain(FINAL_ANOMALIES) {
        let mut record = valid_history::record();
        assert!(inject(&mut record), "cannot inject: {anomaly}");
        let found = check_history(&record).expect_err(anomaly);
        assert!(found.contains(words), "{anomaly}: {found}");
    }
}

/// The checker also accepts a history that lacks the operations in which an anomaly would show.
#[tokio::test(flavor = "multi_thread")]
async fn workload_records_operations_for_every_anomaly() {
    for seed in seeds(1) {
        let run = Run::start("bad-histories", seed).await;
        for (anomaly, inject, _) in CLIENT_ANOMALIES {
            let condition = format!("the history has the operations for: {anomaly}");
            eventually(&condition, async || inject(&mut run.record())).await;
        }
        let record = run.finish().await.record;
        for (anomaly, inject, _) in FINAL_ANOMALIES {
            assert!(inject(&mut record.clone()), "cannot inject: {anomaly}");
        }
    }
}

type Injector = fn(&mut Record) -> bool;

/// An anomaly's description, the function that injects it, and part of the expected error.
type Anomaly = (&'static str, Injector, &'static str);

/// Anomalies that alter the clients' history.
const CLIENT_ANOMALIES: [Anomaly; 14] = [
    ("revision regression", old_revision, "went back"),
    ("stale read", stale_read, "not linearizable"),
    ("failed write that was applied", applied_failed_write, "failed write was applied"),
    ("compare-and-swap that ignored its condition", swap_that_failed, "not linearizable"),
    ("partially visible transaction", half_a_transaction, "not linearizable"),
    ("lock with two holders", double_grant, "not linearizable"),
    ("read of a future write", read_of_the_future, "from the future"),
    ("read of a state that never existed", read_of_nonexistent_state, "never happened"),
    ("non-monotonic serializable read", non_monotonic_read, "went back"),
    ("missed leader change", missed_leader_change, "but next was"),
    ("observed leader that never led", false_leader, "but it was"),
    ("grant without an election win", false_winner, "and never did"),
    ("key that expired before its lease", short_lease, "its lease lived until"),
    ("key that outlived its lease", long_lease, "its lease was revoked"),
];

/// Anomalies that alter the data that is collected at the end of the run.
const FINAL_ANOMALIES: [Anomaly; 4] = [
    ("lost write", lost_write, "acknowledged and lost"),
    ("missed watch event", missed_change, "never came"),
    ("reordered watch events", wrong_order, "came after a later one"),
    ("diverged member histories", other_history, "members 1 and 3"),
];

/// Repeats a read of an old value after the read of a newer one.
pub(crate) fn stale_read(record: &mut Record) -> bool {
    let mut operations = record.kv.operations().to_vec();
    let reads: Vec<usize> = (0..operations.len())
        .filter(|id| matches!(&operations[*id].outcome, Outcome::Done(Ret::Value(Some(_)))))
        .collect();
    for (at, first) in reads.iter().enumerate() {
        for second in &reads[at + 1..] {
            let old = &operations[*first];
            let new = &operations[*second];
            let is_later = old.returned.is_some_and(|returned| returned < new.call);
            if is_later && old.op == new.op && old.outcome != new.outcome {
                let late = new.returned.expect("the read has completed") + 1;
                // Without a revision, only the linearizability search can detect the stale read.
                let at = None;
                let moved = Operation { call: late, returned: Some(late), at, ..old.clone() };
                operations.push(Operation { process: 1000, ..moved });
                record.kv = operations.into_iter().collect();
                return true;
            }
        }
    }
    false
}

fn old_revision(record: &mut Record) -> bool {
    let advanced = record.kv.operations().iter().filter(|operation| operation.at > Some(1));
    let Some(since) = advanced.filter_map(|operation| operation.returned).min() else {
        return false;
    };
    change(&mut record.kv, |operation| {
        let is_late = operation.at.is_some() && operation.call > since;
        is_late.then(|| Operation { at: Some(1), ..operation.clone() })
    })
}

pub(crate) fn lost_write(record: &mut Record) -> bool {
    let Some(lost) = record.acknowledged.first().cloned() else { return false };
    for history in &mut record.histories {
        history.retain(|event| *event != lost);
    }
    true
}

pub(crate) fn applied_failed_write(record: &mut Record) -> bool {
    change(&mut record.kv, |operation| {
        let is_put = matches!(operation.op, Op::Put { .. });
        let is_done = matches!(operation.outcome, Outcome::Done(_));
        (is_put && is_done).then(|| Operation { outcome: Outcome::Failed, ..operation.clone() })
    })
}

fn swap_that_failed(record: &mut Record) -> bool {
    change(&mut record.kv, |operation| {
        let Op::Cas { key, value, .. } = &operation.op else { return None };
        if operation.outcome != Outcome::Done(Ret::Swapped(true)) {
            return None;
        }
        let key = key.clone();
        let value = value.clone();
        let op = Op::Cas { key, expected: Some("never written".into()), value };
        Some(Operation { op, ..operation.clone() })
    })
}

fn half_a_transaction(record: &mut Record) -> bool {
    change(&mut record.kv, |operation| {
        let Outcome::Done(Ret::Txn { succeeded: true, results }) = &operation.outcome else {
            return None;
        };
        let [Ret::Value(Some(_)), Ret::Value(Some(_))] = results.as_slice() else { return None };
        let results = vec![results[0].clone(), Ret::Value(None)];
        let outcome = Outcome::Done(Ret::Txn { succeeded: true, results });
        Some(Operation { outcome, ..operation.clone() })
    })
}

fn busiest_watch(record: &mut Record) -> Option<&mut Watched> {
    record.watched.iter_mut().max_by_key(|watched| watched.events.len())
}

fn missed_change(record: &mut Record) -> bool {
    let Some(watched) = busiest_watch(record) else { return false };
    let middle = watched.events.len() / 2;
    middle > 0 && !watched.events.remove(middle).key.is_empty()
}

fn wrong_order(record: &mut Record) -> bool {
    let Some(watched) = busiest_watch(record) else { return false };
    let is_pair = |two: &[sim::watch::Event]| two[0].revision < two[1].revision;
    let found = watched.events.windows(2).position(is_pair);
    found.is_some_and(|at| {
        watched.events.swap(at, at + 1);
        true
    })
}

/// Grants the lock to a second client while the first still holds it.
fn double_grant(record: &mut Record) -> bool {
    use lock::{Op, Ret};
    let operations = record.locks.operations();
    let released =
        operations.iter().find_map(|operation| match (&operation.op, &operation.outcome) {
            (Op::Release { lock, token }, Outcome::Done(Ret::Released)) => {
                Some((lock.clone(), *token, operation.call))
            }
            _ => None,
        });
    let Some((lock, token, end)) = released else { return false };
    let op = Op::Acquire { lock, owner: "owner-thief".into() };
    let outcome = Outcome::Done(Ret::Granted(token + 1));
    let call = end.saturating_sub(2);
    let returned = Some(end.saturating_sub(1));
    let theft = Operation { process: 1000, call, returned, op, outcome, at: None };
    record.locks = operations.iter().cloned().chain([theft]).collect();
    true
}

/// Moves a read that found a register to the start of the run.
fn read_of_the_future(record: &mut Record) -> bool {
    let read = record.serializable.iter_mut().rfind(|read| !read.found.is_empty());
    read.is_some_and(|read| {
        read.call = 0;
        read.returned = 0;
        read.life = None;
        true
    })
}

fn read_of_nonexistent_state(record: &mut Record) -> bool {
    let mut found = record.serializable.iter_mut().filter_map(|read| read.found.pop_first());
    found.next().is_some()
}

/// Repeats a serializable read after one of the same process that returned a later revision.
fn non_monotonic_read(record: &mut Record) -> bool {
    let reads = &record.serializable;
    let repeated = reads.iter().filter(|new| new.life.is_some()).find_map(|new| {
        let is_older = |old: &&Read| {
            (old.node, old.life) == (new.node, new.life) && old.revision < new.revision
        };
        let old = reads.iter().find(is_older)?;
        let call = new.returned.max(old.returned) + 1;
        Some(Read { call, returned: call + 1, ..old.clone() })
    });
    repeated.map(|read| record.serializable.push(read)).is_some()
}

fn missed_leader_change(record: &mut Record) -> bool {
    let mut streams = record.observed.iter_mut().flat_map(|observed| &mut observed.streams);
    streams.find(|stream| stream.len() > 2).is_some_and(|stream| {
        stream.remove(1);
        true
    })
}

fn false_leader(record: &mut Record) -> bool {
    let streams = record.observed.iter_mut().flat_map(|observed| &mut observed.streams);
    let mut firsts = streams.filter_map(|stream| stream.first_mut());
    firsts.next().is_some_and(|state| {
        state.leader = Some((1, "owner-unknown".into()));
        true
    })
}

fn false_winner(record: &mut Record) -> bool {
    let mut grants = record.grants.values_mut().flatten();
    grants.next().is_some_and(|grant| {
        grant.owner.push_str("-other");
        true
    })
}

/// Changes a read that returned within the TTL of the grant.
fn short_lease(record: &mut Record) -> bool {
    let look = record.tenancies.iter_mut().find_map(|tenancy| {
        let until = tenancy.renewed.first()?.0 + tenancy.ttl;
        tenancy.looks.iter_mut().find(|look| look.is_there && look.returned < until)
    });
    look.map(|look| look.is_there = false).is_some()
}

/// Changes a read that started after a revocation.
fn long_lease(record: &mut Record) -> bool {
    let look = record.tenancies.iter_mut().find_map(|tenancy| {
        let revoked = tenancy.revoked?;
        tenancy.looks.iter_mut().find(|look| look.call >= revoked)
    });
    look.map(|look| look.is_there = true).is_some()
}

pub(crate) fn other_history(record: &mut Record) -> bool {
    record.histories.last_mut().is_some_and(|history| history.pop().is_some())
}

/// Replaces the first operation for which `replace` returns a replacement.
fn change<O: Clone, R: Clone>(
    history: &mut History<O, R>,
    replace: impl Fn(&Operation<O, R>) -> Option<Operation<O, R>>,
) -> bool {
    let mut operations = history.operations().to_vec();
    let found = operations.iter_mut().find_map(|operation| {
        let changed = replace(operation)?;
        *operation = changed;
        Some(())
    });
    *history = operations.into_iter().collect();
    found.is_some()
}
