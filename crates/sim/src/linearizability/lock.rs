//! Model of locks with increasing fencing tokens.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Model;

/// A request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// Acquires a lock if it is free.
    Acquire {
        /// The lock's name.
        lock: String,
        /// The client.
        owner: String,
    },
    /// Releases a lock.
    Release {
        /// The lock's name.
        lock: String,
        /// The token of the grant.
        token: u64,
    },
    /// A possible lease expiry. Record it with an unknown outcome at the earliest time at which it
    /// is allowed. It then happens at any later time, or never.
    Expire {
        /// The lock's name.
        lock: String,
        /// The token of the grant, or `None` if the grant's response was lost.
        token: Option<u64>,
    },
}

/// A result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ret {
    /// The lock was acquired with this token.
    Granted(u64),
    /// The acquire failed because the lock is held.
    Busy,
    /// The release freed the lock.
    Released,
    /// The release failed because the lock is not held with that token.
    NotHeld,
    /// After the release, the lock is not held with that token. It is unknown whether it was
    /// before.
    Gone,
}

/// One lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Lock {
    /// The holder's token. The inner `None` is a grant whose response was lost.
    held: Option<Option<u64>>,
    /// The highest known token.
    last: u64,
}

/// The model: every lock starts free, tokens start above 0.
#[derive(Clone, Copy, Debug, Default)]
pub struct Locks;

impl Locks {
    fn step_one(lock: &Lock, op: &Op, ret: Option<&Ret>) -> Option<Lock> {
        let Lock { held, last } = *lock;
        let free = |last| Lock { held: None, last };
        match (op, ret) {
            (Op::Acquire { .. }, Some(Ret::Granted(token))) => (held.is_none() && last < *token)
                .then_some(Lock { held: Some(Some(*token)), last: *token }),
            (Op::Acquire { .. }, Some(Ret::Busy)) => held.is_some().then(|| lock.clone()),
            (Op::Acquire { .. }, None) => {
                Some(if held.is_none() { Lock { held: Some(None), last } } else { lock.clone() })
            }
            (Op::Release { token, .. }, Some(Ret::Released)) => {
                holds(held, last, *token).then(|| free(last.max(*token)))
            }
            (Op::Release { token, .. }, Some(Ret::NotHeld)) => {
                (held != Some(Some(*token))).then(|| lock.clone())
            }
            (Op::Release { token, .. }, Some(Ret::Gone) | None) => {
                Some(if holds(held, last, *token) { free(last.max(*token)) } else { lock.clone() })
            }
            (Op::Expire { token, .. }, _) => {
                let is_holder = match token {
                    Some(token) => held == Some(Some(*token)),
                    None => held == Some(None),
                };
                Some(if is_holder { free(last) } else { lock.clone() })
            }
            _ => None,
        }
    }
}

/// Returns true if the lock may be held with `token`. A grant whose response was lost may have any
/// token above `last`.
fn holds(held: Option<Option<u64>>, last: u64, token: u64) -> bool {
    match held {
        Some(Some(held)) => held == token,
        Some(None) => last < token,
        None => false,
    }
}

impl Model for Locks {
    type State = BTreeMap<String, Lock>;
    type Op = Op;
    type Ret = Ret;
    type Key = String;

    fn initial(&self) -> Self::State {
        BTreeMap::new()
    }

    fn keys(&self, op: &Op) -> Vec<String> {
        vec![name(op).to_owned()]
    }

    fn step(&self, state: &Self::State, op: &Op, ret: Option<&Ret>) -> Option<Self::State> {
        let before = state.get(name(op)).cloned().unwrap_or_default();
        let after = Self::step_one(&before, op, ret)?;
        let mut state = state.clone();
        if after != before {
            state.insert(name(op).to_owned(), after);
        }
        Some(state)
    }

    fn is_read(&self, _: &Op, ret: &Ret) -> bool {
        matches!(ret, Ret::Busy | Ret::NotHeld)
    }
}

fn name(op: &Op) -> &str {
    match op {
        Op::Acquire { lock, .. } | Op::Release { lock, .. } | Op::Expire { lock, .. } => lock,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{History, Outcome};
    use crate::linearizability::check;

    fn acquire(owner: &str) -> Op {
        Op::Acquire { lock: "l".into(), owner: owner.into() }
    }

    fn release(token: u64) -> Op {
        Op::Release { lock: "l".into(), token }
    }

    fn legal(operations: &[(Op, Outcome<Ret>)]) -> bool {
        let mut history = History::default();
        for (time, (op, outcome)) in (0..).step_by(2).zip(operations) {
            let call = history.call(time, time, op.clone());
            if *outcome != Outcome::Unknown {
                history.end(call, time + 1, outcome.clone());
            }
        }
        check(&Locks, &history, 10_000).is_linearizable()
    }

    #[test]
    fn lock_is_granted_again_only_after_release() {
        let granted = |token| Outcome::Done(Ret::Granted(token));
        let released = Outcome::Done(Ret::Released);
        assert!(legal(&[
            (acquire("a"), granted(1)),
            (acquire("b"), Outcome::Done(Ret::Busy)),
            (release(1), released.clone()),
            (acquire("b"), granted(5)),
        ]));
        assert!(!legal(&[(acquire("a"), granted(1)), (acquire("b"), granted(2))]));
        assert!(!legal(&[
            (acquire("a"), granted(2)),
            (release(2), released),
            (acquire("b"), granted(2)),
        ]));
    }

    #[test]
    fn lease_expires_at_most_once() {
        let granted = |token| Outcome::Done(Ret::Granted(token));
        let expire = |token| (Op::Expire { lock: "l".into(), token }, Outcome::Unknown);
        let first = (acquire("a"), granted(1));
        let second = (acquire("b"), granted(2));
        let third = (acquire("c"), granted(3));
        assert!(legal(&[first.clone(), expire(Some(1)), second.clone()]));
        assert!(!legal(&[first, expire(Some(1)), second, third]));
    }

    #[test]
    fn unacknowledged_acquire_may_or_may_not_hold_lock() {
        let unacknowledged = (acquire("a"), Outcome::Unknown);
        let granted = (acquire("b"), Outcome::Done(Ret::Granted(4)));
        let busy = (acquire("b"), Outcome::Done(Ret::Busy));
        assert!(legal(&[unacknowledged.clone(), granted.clone()]));
        assert!(legal(&[unacknowledged.clone(), busy.clone()]));
        assert!(legal(&[unacknowledged, granted, busy.clone()]));
        assert!(!legal(&[busy]));
    }
}
