//! `MULTI`, `EXEC`, `DISCARD` and `WATCH`. The session only queues the commands of a transaction;
//! `EXEC` hands them to a batch, which runs them atomically.

use std::sync::Arc;

use bytes::Bytes;

use super::{LocalCommand, Node, Session};
use crate::MAX_REQUEST_BYTES;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Arity};
use crate::batch::Work;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::watch::WatchedKey;

/// The memory of a queued command or a watched key, besides its arguments.
const ENTRY_BYTES: usize = 160;

/// A command that controls a transaction, and so is never queued.
pub(crate) struct TransactionCommand {
    pub(super) name: &'static str,
    pub(super) arity: Arity,
    pub(super) run: fn(&mut Session, &mut dyn Node, Arguments<'_>) -> Result<Work>,
}

pub(super) const COMMANDS: &[TransactionCommand] = &[
    TransactionCommand { name: "multi", arity: Exactly(0), run: multi },
    TransactionCommand { name: "exec", arity: Exactly(0), run: exec },
    TransactionCommand { name: "discard", arity: Exactly(0), run: discard },
    TransactionCommand { name: "watch", arity: AtLeast(1), run: watch },
];

/// The commands since `MULTI`.
#[derive(Default)]
pub(super) struct Transaction {
    queued: Vec<Work>,
    /// A command was rejected, so `EXEC` must fail.
    has_failed: bool,
    deferred: Vec<DeferredCommand>,
}

/// A local command that runs only with `EXEC`.
struct DeferredCommand {
    /// The index of its placeholder among the queued commands.
    index: usize,
    command: &'static LocalCommand,
    request: Vec<Bytes>,
}

/// `MULTI`
fn multi(session: &mut Session, _: &mut dyn Node, _: Arguments<'_>) -> Result<Work> {
    if session.transaction.is_some() {
        return Err(Error::generic("MULTI calls can not be nested"));
    }
    session.transaction = Some(Transaction::default());
    Ok(Work::Reply(Reply::OK))
}

/// `EXEC`
fn exec(session: &mut Session, node: &mut dyn Node, _: Arguments<'_>) -> Result<Work> {
    let transaction = session.take_transaction("EXEC")?;
    let watched = session.unwatch();
    if transaction.has_failed {
        return Err(Error::new("EXECABORT Transaction discarded because of previous errors."));
    }
    if transaction.deferred.is_empty() {
        return Ok(Work::Exec { queued: transaction.queued, watched });
    }
    run_deferred(session, node, transaction, &watched).map(Work::Reply)
}

/// Runs a transaction that changes subscriptions. The session cannot undo that, so the transaction
/// must not depend on the store.
fn run_deferred(
    session: &mut Session,
    node: &mut dyn Node,
    transaction: Transaction,
    watched: &[Arc<WatchedKey>],
) -> Result<Reply> {
    let mut replies = Vec::new();
    for work in transaction.queued {
        match work {
            Work::Reply(reply) if watched.is_empty() => replies.push(reply),
            _ => {
                return Err(Error::new(
                    "EXECABORT a transaction that changes subscriptions cannot use or watch keys, \
                     run scripts or publish",
                ));
            }
        }
    }
    for DeferredCommand { index, command, request } in transaction.deferred {
        let arguments = Arguments::of_request(command.name, &request);
        replies[index] = (command.run)(session, node, arguments).unwrap_or_else(Reply::Error);
    }
    Ok(Reply::Array(replies))
}

/// `DISCARD`
fn discard(session: &mut Session, _: &mut dyn Node, _: Arguments<'_>) -> Result<Work> {
    session.take_transaction("DISCARD")?;
    session.unwatch();
    Ok(Work::Reply(Reply::OK))
}

/// `WATCH key [key ...]`
fn watch(session: &mut Session, _: &mut dyn Node, arguments: Arguments<'_>) -> Result<Work> {
    if session.transaction.is_some() {
        return Err(Error::generic("WATCH inside MULTI is not allowed"));
    }
    let keys = arguments.rest();
    // The primary keeps a second copy of each key.
    let bytes = 2 * session.parser.request_bytes + keys.len() * ENTRY_BYTES;
    if let Err(error) = session.retain(bytes) {
        // A key whose watch never starts makes the next transaction fail.
        session.unwatch();
        session.add_watched_key(Bytes::new());
        return Err(error);
    }
    let watched = keys.iter().map(|key| session.add_watched_key(key.clone()));
    Ok(Work::Watch(watched.collect()))
}

impl Session {
    /// Queues `work` if a transaction is open. Returns the work for the reply to its request.
    pub(super) fn queue_if_in_transaction(&mut self, work: Work) -> Result<Work> {
        if self.transaction.is_none() {
            return Ok(work);
        }
        self.retain(self.parser.request_bytes + work.reply_bytes() + ENTRY_BYTES)?;
        self.transaction.get_or_insert_default().queued.push(work);
        Ok(Work::Reply(Reply::Status("QUEUED".into())))
    }

    /// Queues a command of the open transaction that must not run before `EXEC`.
    pub(super) fn defer_until_exec(
        &mut self,
        command: &'static LocalCommand,
        request: &[Bytes],
    ) -> Result<Work> {
        let reply = self.queue_if_in_transaction(Work::Reply(Reply::Null))?;
        let transaction = self.transaction.get_or_insert_default();
        let index = transaction.queued.len() - 1;
        transaction.deferred.push(DeferredCommand { index, command, request: request.to_vec() });
        Ok(reply)
    }

    pub(super) fn reject_in_transaction(&self) -> Result<()> {
        if self.transaction.is_some() {
            return Err(Error::generic("Command not allowed inside a transaction"));
        }
        Ok(())
    }

    /// Returns the number of commands in the open transaction, if there is one.
    pub(super) fn queued_commands(&self) -> Option<usize> {
        self.transaction.as_ref().map(|transaction| transaction.queued.len())
    }

    /// Makes the `EXEC` of the open transaction fail, if there is one.
    pub(super) fn fail_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.has_failed = true;
        }
    }

    /// Ends the open transaction, whose memory now belongs to the current batch.
    fn take_transaction(&mut self, command: &str) -> Result<Transaction> {
        let Some(transaction) = self.transaction.take() else {
            return Err(Error::generic(format_args!("{command} without MULTI")));
        };
        self.batch_bytes += self.retained_bytes;
        Ok(transaction)
    }

    /// Counts memory that the session keeps until the transaction ends.
    fn retain(&mut self, bytes: usize) -> Result<()> {
        let total_bytes = self.retained_bytes + bytes;
        // `WATCH` cannot move to a thread of its own.
        if self.transaction.is_none() && total_bytes > MAX_REQUEST_BYTES {
            return Err(Error::too_large("the watched keys", MAX_REQUEST_BYTES));
        }
        self.allowance.check("the transaction", total_bytes, MAX_REQUEST_BYTES)?;
        self.retained_bytes = total_bytes;
        Ok(())
    }

    fn add_watched_key(&mut self, name: Bytes) -> Arc<WatchedKey> {
        let key = Arc::new(WatchedKey::new(Arc::clone(&self.context), name));
        self.watched.push(Arc::clone(&key));
        key
    }

    /// Removes and returns all watched keys. No transaction may be open.
    pub(super) fn unwatch(&mut self) -> Vec<Arc<WatchedKey>> {
        self.retained_bytes = 0;
        std::mem::take(&mut self.watched)
    }
}
