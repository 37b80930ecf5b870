//! `quartet lock`: distributed locks in the coordinator.

mod exec;
mod process_tree;

use std::ffi::OsString;

use anyhow::{Context as _, bail};
use api::coordinator::{LeaseId, Lock, LockPlace, LockRequest, LockState};
use clap::Subcommand;

pub(crate) use self::exec::{CleanupArgs, clean_up};
use super::{Session, long_poll_timeout};
use crate::output::{Table, say};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
#[command(
    subcommand_negates_reqs = true,
    arg_required_else_help = true,
    subcommand_value_name = "SUBCOMMAND",
    subcommand_help_heading = "Subcommands"
)]
pub(crate) struct LockArgs {
    #[command(subcommand)]
    action: Option<LockCommand>,
    /// Name of the lock to hold while COMMAND runs.
    #[arg(required = true)]
    name: Option<Segment>,
    #[command(flatten)]
    options: LockOptions,
}

#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
struct LockOptions {
    /// Seconds after the last lease keepalive at which the lock is released. Default: 60.
    #[arg(long, value_name = "SECONDS")]
    ttl: Option<u64>,
    /// Seconds to wait if the lock is held. Default: no limit with COMMAND, otherwise 0. At most 60
    /// without COMMAND.
    #[arg(long, value_name = "SECONDS")]
    wait: Option<u64>,
    /// Label shown to other clients. Default: the lease ID.
    #[arg(long)]
    owner: Option<String>,
    /// Command to run while the lock is held and renewed. It gets LOCK_NAME, LOCK_LEASE and
    /// LOCK_FENCING_TOKEN in its environment, and is stopped with its children if the lock is lost
    /// or this program is killed.
    #[arg(last = true)]
    command: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
enum LockCommand {
    /// Acquire a lock and print its lease and fencing token, or run a command under it.
    Acquire {
        /// Lock name.
        name: Segment,
        #[command(flatten)]
        options: LockOptions,
        /// Existing lease to hold the lock with. Default: a new lease.
        #[arg(long, value_name = "ID", conflicts_with_all = ["ttl", "command"])]
        lease: Option<LeaseId>,
        /// Idempotency key: a retry with the same key returns the same lock.
        #[arg(long, value_name = "KEY", conflicts_with = "command")]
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

pub(crate) async fn run(session: &Session, args: LockArgs) -> anyhow::Result<()> {
    let LockArgs { action, name, options } = args;
    let Some(action) = action else {
        let name = name.filter(|_| !options.command.is_empty()).context(
            "expected `quartet lock NAME -- COMMAND`, or one of the subcommands acquire, release \
             and show",
        )?;
        return exec::run(&session.coordinator()?, &name, options).await;
    };
    if name.is_some() || options != LockOptions::default() {
        bail!("put the lock's name and options after the subcommand");
    }
    let coordinator = session.coordinator()?.requests();
    match action {
        LockCommand::Acquire { name, options, .. } if !options.command.is_empty() => {
            exec::run(&session.coordinator()?, &name, options).await?;
        }
        LockCommand::Acquire { name, options, lease, idempotency_key } => {
            let LockOptions { ttl, wait, owner, .. } = options;
            let wait = wait.unwrap_or(0);
            let body = LockRequest { ttl_seconds: ttl, wait_seconds: Some(wait), owner, lease };
            let request = coordinator
                .lock(&name, &body)
                .idempotency_key(idempotency_key.as_deref())
                .timeout(long_poll_timeout(wait as f64));
            let Some(lock) = session.call(request).await? else { return Ok(()) };
            let Lock { name, lease, fencing_token, .. } = lock;
            say!("acquired {name} with lease {lease}, fencing token {fencing_token}");
        }
        LockCommand::Release { name, lease } => {
            if session.call(coordinator.unlock(&name, lease)).await?.is_some() {
                say!("released {name}");
            }
        }
        LockCommand::Show { name } => {
            if let Some(state) = session.call(coordinator.lock_state(&name)).await? {
                show(state);
            }
        }
    }
    Ok(())
}

fn show(state: LockState) {
    let mut table = Table::new(["ROLE", "OWNER", "LEASE", "FENCING TOKEN", "SECONDS LEFT"]);
    let mut row = |role: &str, entry: LockPlace| {
        let LockPlace { owner, lease, fencing_token, remaining_seconds } = entry;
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
