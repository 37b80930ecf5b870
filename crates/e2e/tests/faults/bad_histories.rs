//! Self-test of the checker: a valid history with one injected anomaly must be rejected.

use sim::history::{History, Operation, Outcome};
use sim::linearizability::kv::{Op, Ret};
use sim::linearizability::lock;
use sim::seeds;

use crate::checker::check_history;
use crate::record::Record;
use crate::run::Run;

#[tokio::test(flavor = "multi_thread")]
async fn checker_detects_every_injected_anomaly() {
    for seed in seeds(1) {
        let run = Run::start("lies", seed).await;
        run.progress(200).await;
        let record = run.finish().await.record;
        for (anomaly, inject, words) in ANOMALIES {
            let mut record = record.clone();
            assert!(inject(&mut record), "cannot inject: {anomaly}");
            let found =
                check_history(&record).err().unwrap_or_else(|| panic!("not detected: {anomaly}"));
            assert!(found.contains(words), "{anomaly}: {found}");
        }
    }
}

type Injector = fn(&mut Record) -> bool;

/// For each anomaly: its description, the function that injects it, and part of the expected error.
const ANOMALIES: [(&str, Injector, &str); 18] = [
    ("revision regression", old_revision, "went back"),
    ("stale read", stale_read, "not linearizable"),
    ("lost write", lost_write, "acknowledged and lost"),
    ("failed write that was applied", applied_failed_write, "failed write was applied"),
    ("compare-and-swap that ignored its condition", swap_that_failed, "not linearizable"),
    ("partially visible transaction", half_a_transaction, "not linearizable"),
    ("missed watch event", missed_change, "never came"),
    ("reordered watch events", wrong_order, "came after a later one"),
    ("lock with two holders", double_grant, "not linearizable"),
    ("read of a future write", read_of_the_future, "from the future"),
    ("read of a state that never existed", read_of_nothing, "never happened"),
    ("non-monotonic serializable read", forgotten_read, "went back"),
    ("missed leader change", missed_reign, "but next was"),
    ("observed leader that never led", false_leader, "but it was"),
    ("grant without an election win", false_winner, "and never did"),
    ("key that expired before its lease", short_lease, "its lease lived until"),
    ("key that outlived its lease", long_lease, "its lease was revoked"),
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
            let (old, new) = (&operations[*first], &operations[*second]);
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
    change(&mut record.kv, |operation| {
        let is_late = operation.at.is_some_and(|at| at > 100);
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
        let (key, value) = (key.clone(), value.clone());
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

fn missed_change(record: &mut Record) -> bool {
    let Some(watched) = record.watched.first_mut() else { return false };
    let middle = watched.events.len() / 2;
    middle > 0 && !watched.events.remove(middle).key.is_empty()
}

fn wrong_order(record: &mut Record) -> bool {
    let Some(watched) = record.watched.last_mut() else { return false };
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
    let (call, returned) = (end.saturating_sub(2), Some(end.saturating_sub(1)));
    let theft = Operation { process: 1000, call, returned, op, outcome, at: None };
    record.locks = operations.iter().cloned().chain([theft]).collect();
    true
}

/// Moves a read of the final state to before the first operation.
fn read_of_the_future(record: &mut Record) -> bool {
    let first = record.kv.operations().first().map_or(0, |operation| operation.call);
    record.serializable.last_mut().is_some_and(|read| {
        (read.call, read.returned, read.life) = (0, first, None);
        true
    })
}

fn read_of_nothing(record: &mut Record) -> bool {
    let mut found = record.serializable.iter_mut().filter_map(|read| read.found.pop_first());
    found.next().is_some()
}

/// Repeats a process's first serializable read after its last one.
fn forgotten_read(record: &mut Record) -> bool {
    let Some(last) = record.serializable.last().cloned() else { return false };
    let same = |read: &&sim::serializable::Read| {
        (read.node, read.life) == (last.node, last.life) && read.revision < last.revision
    };
    let Some(first) = record.serializable.iter().find(same).cloned() else { return false };
    let (call, returned) = (last.returned + 1, last.returned + 2);
    record.serializable.push(sim::serializable::Read { call, returned, ..first });
    last.life.is_some()
}

fn missed_reign(record: &mut Record) -> bool {
    let mut streams = record.observed.iter_mut().flat_map(|observed| &mut observed.streams);
    streams.find(|stream| stream.len() > 2).is_some_and(|stream| {
        stream.remove(1);
        true
    })
}

fn false_leader(record: &mut Record) -> bool {
    let streams = record.observed.iter_mut().flat_map(|observed| &mut observed.streams);
    let mut firsts = streams.filter_map(|stream| stream.first_mut());
    firsts.next().is_some_and(|sight| {
        sight.leader = Some((1, "owner-unknown".into()));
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

fn short_lease(record: &mut Record) -> bool {
    let mut looks = record.tenancies.iter_mut().filter_map(|tenancy| tenancy.looks.first_mut());
    looks.next().is_some_and(|look| std::mem::replace(&mut look.is_there, false))
}

fn long_lease(record: &mut Record) -> bool {
    let revoked = record.tenancies.iter_mut().find(|tenancy| tenancy.revoked.is_some());
    revoked.and_then(|tenancy| tenancy.looks.last_mut()).is_some_and(|look| {
        look.is_there = true;
        true
    })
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
