//! A small valid history with every kind of operation, for the self-tests of the checkers.
//!
//! The self-tests use a fixed history because the concurrency in a recorded one is
//! nondeterministic. With concurrent operations, an injected anomaly may leave the history
//! linearizable, or the linearizability search may reach its step limit.

use sim::elections::{LeaderState, Observed};
use sim::fencing::Grant;
use sim::history::{History, Operation, Outcome};
use sim::leases::{LeaseHistory, Observation};
use sim::linearizability::{kv, lock};
use sim::serializable::{Keys, Read};
use sim::watch::{Event, Watched};

use crate::record::Record;

const ELECTION: &str = "e";

/// Returns a history of three members that ends at revision 7.
pub(crate) fn record() -> Record {
    let event = |revision, key: &str, value: Option<&str>| Event {
        revision,
        key: key.into(),
        value: value.map(Into::into),
    };
    let events = vec![
        event(2, "r/a", Some("1")),
        event(3, "r/a", Some("2")),
        event(4, "r/b", Some("3")),
        event(5, "e/1", Some("owner-1")),
        event(6, "e/1", None),
        event(7, "e/2", Some("owner-2")),
    ];
    let name = "watcher".into();
    let prefix = String::new();
    let grant = Grant { owner: "owner-1".into(), call: 70, returned: 71, token: 5 };
    Record {
        kv: registers(),
        acknowledged: events.clone(),
        locks: locks(),
        serializable: vec![serializable_read(20, "1", 2), serializable_read(40, "2", 3)],
        grants: [(ELECTION.into(), vec![grant])].into(),
        observed: vec![leader_changes()],
        tenancies: vec![revoked_lease()],
        watched: vec![Watched { name, prefix, from: 2, through: 7, events: events.clone() }],
        histories: vec![events; 3],
        ..Record::default()
    }
}

fn completed<O, R>(call: u64, op: O, result: R, revision: Option<u64>) -> Operation<O, R> {
    let outcome = Outcome::Done(result);
    Operation { process: 0, call, returned: Some(call + 1), op, outcome, at: revision }
}

fn registers() -> History<kv::Op, kv::Ret> {
    use kv::{Op, Ret};
    let put = |key: &str, value: &str| Op::Put { key: key.into(), value: value.into() };
    let get = |key: &str| Op::Get { key: key.into() };
    let value = |value: &str| Ret::Value(Some(value.into()));
    let swap = Op::Cas { key: "r/a".into(), expected: Some("1".into()), value: "2".into() };
    let get_both = Op::Txn { when: vec![], then: vec![get("r/a"), get("r/b")], otherwise: vec![] };
    let both = Ret::Txn { succeeded: true, results: vec![value("2"), value("3")] };
    History::from_iter([
        completed(10, put("r/a", "1"), Ret::Written, Some(2)),
        completed(20, get("r/a"), value("1"), Some(2)),
        completed(30, swap, Ret::Swapped(true), Some(3)),
        completed(40, get("r/a"), value("2"), Some(3)),
        completed(50, put("r/b", "3"), Ret::Written, Some(4)),
        completed(60, get_both, both, Some(4)),
    ])
}

fn locks() -> History<lock::Op, lock::Ret> {
    use lock::{Op, Ret};
    let acquire = |owner: &str| Op::Acquire { lock: ELECTION.into(), owner: owner.into() };
    History::from_iter([
        completed(70, acquire("owner-1"), Ret::Granted(5), None),
        completed(80, Op::Release { lock: ELECTION.into(), token: 5 }, Ret::Released, None),
        completed(90, acquire("owner-2"), Ret::Granted(7), None),
    ])
}

fn serializable_read(call: u64, value: &str, revision: u64) -> Read {
    let keys = Keys::One("r/a".into());
    let found = [("r/a".into(), (value.into(), revision))].into();
    Read { process: 1, node: 0, life: Some(1), call, returned: call + 1, keys, revision, found }
}

fn leader_changes() -> Observed {
    let stream = vec![
        LeaderState { revision: 5, leader: Some((5, "owner-1".into())) },
        LeaderState { revision: 6, leader: None },
        LeaderState { revision: 7, leader: Some((7, "owner-2".into())) },
    ];
    Observed { name: "observer".into(), election: ELECTION.into(), streams: vec![stream] }
}

fn revoked_lease() -> LeaseHistory {
    let looks = vec![
        Observation { call: 10, returned: 11, is_there: true },
        Observation { call: 60, returned: 61, is_there: false },
    ];
    LeaseHistory { key: "t/1".into(), ttl: 100, renewed: vec![(0, 1)], revoked: Some(50), looks }
}
