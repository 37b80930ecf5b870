//! `quartet lock`: locks of the coordinator.

use std::time::Duration;

use api::coordinator::{LeaseId, Lock, LockPlace, LockRequest, LockState, Released};
use clap::Subcommand;

use super::Session;
use crate::cluster::Service;
use crate::http::Request;
use crate::output::{Table, say};
use crate::url::{Segment, query};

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
    let of = |name: &Segment| {
        session.url(Service::Coordinator, &format!("/v1/locks/{}", name.encoded()))
    };
    match command {
        LockCommand::Acquire { name, ttl, wait, owner, lease, idempotency_key } => {
            let ask = LockRequest { ttl_seconds: ttl, wait_seconds: Some(wait), owner, lease };
            let request = Request::post(of(&name))
                .json(&ask)
                .header_if("idempotency-key", idempotency_key)
                .timeout(patience(wait));
            let Some(lock) = session.ask::<Lock>(request).await? else { return Ok(()) };
            let Lock { name, lease, fencing_token, .. } = lock;
            say!("acquired {name} with lease {lease}, fencing token {fencing_token}");
        }
        LockCommand::Release { name, lease } => {
            let url = of(&name) + &query(&[("lease", Some(lease.to_string()))]);
            if session.ask::<Released>(Request::delete(url)).await?.is_some() {
                say!("released {name}");
            }
        }
        LockCommand::Show { name } => {
            let Some(state) = session.ask::<LockState>(Request::get(of(&name))).await? else {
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

/// Longer than the service waits, so that the answer is its own.
pub(super) fn patience(wait_seconds: u64) -> Duration {
    Duration::from_secs(wait_seconds.saturating_add(30))
}
