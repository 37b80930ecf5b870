//! `quartet lock`: locks of the coordinator.

use api::coordinator::{LeaseId, Lock, LockPlace, LockRequest, LockState};
use clap::Subcommand;

use super::{Session, long_poll_timeout};
use crate::output::{Table, say};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum LockCommand {
    /// Acquire a lock and print its lease and fencing token.
    Acquire {
        /// Lock name.
        name: Segment,
        /// Seconds after the last lease keepalive at which the lock is released. Default: 60.
        #[arg(long, value_name = "SECONDS", conflicts_with = "lease")]
        ttl: Option<u64>,
        /// Seconds to wait if the lock is held, at most 60.
        #[arg(long, default_value = "0", value_name = "SECONDS")]
        wait: u64,
        /// Label shown to other clients. Default: the lease ID.
        #[arg(long)]
        owner: Option<String>,
        /// Existing lease to hold the lock with. Default: a new lease.
        #[arg(long, value_name = "ID")]
        lease: Option<LeaseId>,
        /// Idempotency key: a retry with the same key returns the same lock.
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
    },
    /// Release a lock.
    Release {
        /// Lock name.
        name: Segment,
        /// Lease ID, as printed by `quartet lock acquire`.
        lease: LeaseId,
    },
    /// Show the holder of a lock and its waiters.
    Show {
        /// Lock name.
        name: Segment,
    },
}

pub(crate) async fn run(session: &Session, command: LockCommand) -> anyhow::Result<()> {
    let coordinator = session.coordinator()?.requests();
    match command {
        LockCommand::Acquire { name, ttl, wait, owner, lease, idempotency_key } => {
            let ask = LockRequest { ttl_seconds: ttl, wait_seconds: Some(wait), owner, lease };
            let request = coordinator
                .lock(&name, &ask)
                .idempotency_key(idempotency_key.as_deref())
                .timeout(long_poll_timeout(wait as f64));
            let Some(lock) = session.ask(request).await? else { return Ok(()) };
            let Lock { name, lease, fencing_token, .. } = lock;
            say!("acquired {name} with lease {lease}, fencing token {fencing_token}");
        }
        LockCommand::Release { name, lease } => {
            if session.ask(coordinator.unlock(&name, lease)).await?.is_some() {
                say!("released {name}");
            }
        }
        LockCommand::Show { name } => {
            let Some(state) = session.ask(coordinator.lock_state(&name)).await? else {
                return Ok(());
            };
            show(state);
        }
    }
    Ok(())
}

fn show(state: LockState) {
    let mut table = Table::new(["ROLE", "OWNER", "LEASE", "FENCING TOKEN", "SECONDS LEFT"]);
    let mut row = |role: &str, place: LockPlace| {
        let LockPlace { owner, lease, fencing_token, remaining_seconds } = place;
        table.row([
            role.to_owned(),
            owner,
            lease.to_string(),
            fencing_token.to_string(),
            remaining_seconds.to_string(),
        ]);
    };
    match state.holder {
        Some(holder) => row("holder", holder),
        None => return say!("lock {} is not held", state.name),
    }
    state.waiters.into_iter().for_each(|waiter| row("waiter", waiter));
    table.print();
}
