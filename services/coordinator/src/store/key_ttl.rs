//! Puts with a TTL: one command grants a lease and attaches the key to it.
//!
//! The lease is scoped, as that of a lock is: it ends when its key is deleted or replaced. A key
//! therefore never has more than one, and snapshots need no new format.
//!
//! [`Command`] is released and cannot gain a field, so the TTL is stored beside it. Layout: the
//! version byte 7, then the postcard encoding of the stamp, the TTL in seconds, the caller, the
//! user of a client certificate (or an empty string) and the command.

use bytes::Bytes;

use super::Store;
use super::auth::{Author, Caller};
use super::command::{Command, DecodeError, Stamp};
use super::lease::MAX_TTL_SECONDS;
use super::scan::RangeReads;
use super::txn::{Op, Txn, TxnError, TxnResult};

/// The command version of a put with a TTL.
pub(super) const VERSION: u8 = 7;

/// A [`Command`] with the other contents of its log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LoggedCommand<'a> {
    pub(crate) stamp: Stamp,
    pub(crate) author: Author<'a>,
    pub(crate) command: Command,
    /// The TTL of the keys that a transaction puts if its comparisons hold.
    pub(crate) ttl_seconds: Option<u64>,
}

impl<'a> LoggedCommand<'a> {
    pub(crate) const fn new(author: Author<'a>, stamp: Stamp, command: Command) -> Self {
        Self { stamp, author, command, ttl_seconds: None }
    }

    /// Decodes every version except those of Consul commands and node commands.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let Some(body) = bytes.strip_prefix(&[VERSION]) else {
            let (stamp, author, command) = Command::decode_with_author(bytes)?;
            return Ok(Self::new(author, stamp, command));
        };
        let (stamp, ttl_seconds, caller, user, command): (_, _, Caller, &str, _) =
            postcard::from_bytes(body).map_err(DecodeError::Malformed)?;
        let author = if user.is_empty() { caller.into() } else { Author::Certificate(user) };
        Ok(Self { stamp, author, command, ttl_seconds: Some(ttl_seconds) })
    }
}

impl Command {
    /// Like [`encode_with_author`](Self::encode_with_author), for a transaction with a TTL.
    pub(crate) fn encode_with_ttl(&self, stamp: Stamp, author: Author<'_>, seconds: u64) -> Bytes {
        let (caller, user) = match author {
            Author::Anonymous => (Caller::Anonymous, ""),
            Author::Token(token) => (Caller::Token(token), ""),
            Author::Node => (Caller::Node, ""),
            Author::Certificate(user) => (Caller::Anonymous, user),
        };
        let encoded = postcard::to_extend(&(stamp, seconds, caller, user, self), vec![VERSION]);
        encoded.expect("serializing a command cannot fail").into()
    }
}

impl Store {
    /// Runs a transaction whose `success` branch puts its keys with a new lease. No lease is
    /// granted unless that branch runs.
    pub(super) fn run_with_ttl(
        &mut self,
        mut txn: Txn,
        ttl_seconds: u64,
        quota: u64,
        reads: &mut RangeReads,
    ) -> Result<TxnResult, TxnError> {
        if !txn.compares.iter().all(|compare| self.holds(compare)) {
            return self.run(&txn, quota, reads);
        }
        let before = self.leases.clone();
        let lease = self.leases.grant_scoped(ttl_seconds.min(MAX_TTL_SECONDS), self.now_ms);
        let lease = lease.expect("the TTL is in range and the ID is new").id;
        for op in &mut txn.success {
            if let Op::Put(put) = op {
                put.lease = Some(lease);
            }
        }
        let result = self.run(&txn, quota, reads);
        if result.is_err() {
            // A failed transaction changes nothing, so the grant is undone.
            self.leases = before;
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::super::{LeaseId, Put, Reply};
    use super::*;

    const STAMP: Stamp = Stamp { now_ms: 5, quota_bytes: 1000 };

    fn put(value: Bytes) -> Command {
        let value = Some(value);
        let lease = Some(LeaseId::NONE);
        Command::Txn(Txn::always(Op::Put(Put { key: "k".into(), value, lease, previous: false })))
    }

    fn apply(store: &mut Store, entry: &[u8]) -> Reply {
        store.apply_logged(LoggedCommand::decode(entry).unwrap(), &mut RangeReads::collecting())
    }

    /// Existing logs contain the bytes of this fixture.
    #[test]
    fn command_version_7_is_stable_and_needs_upgraded_members() {
        let fixture = include_bytes!("../../tests/fixtures/command-v7.bin");
        let command = put("v".into());
        let author = Author::Certificate("app");
        let encoded = command.encode_with_ttl(STAMP, author, 60);
        assert_eq!((&encoded[..], Command::needed(&encoded)), (&fixture[..], 7));
        let restamped = Command::restamp(encoded, 300);
        let stamp = Stamp { now_ms: 300, ..STAMP };
        let expected = LoggedCommand { stamp, author, command, ttl_seconds: Some(60) };
        assert_eq!(LoggedCommand::decode(&restamped).unwrap(), expected);
    }

    #[test]
    fn lease_ends_with_its_key_after_snapshot() {
        let mut store = Store::default();
        apply(&mut store, &put("v".into()).encode_with_ttl(STAMP, Author::Node, 60));
        let mut store = Store::decode(&store.encode()).unwrap();
        let lease = store.leases.get(store.mvcc.get(b"k").unwrap().lease).unwrap();
        assert_eq!(lease.deadline_ms, 60_005);
        store.apply(STAMP, put("w".into()));
        assert!(store.leases.is_empty());
    }

    #[test]
    fn put_over_quota_grants_no_lease() {
        let mut store = Store::default();
        let entry = put(vec![0; 1000].into()).encode_with_ttl(STAMP, Author::Node, 60);
        assert!(matches!(apply(&mut store, &entry), Reply::Txn(Err(TxnError::NoSpace(_)))));
        assert_eq!(store.leases.image(), (0, Vec::new()));
    }
}
