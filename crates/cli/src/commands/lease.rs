//! `quartet lease`: coordinator leases, which delete their keys when they expire.

use api::coordinator::Lease;
use clap::Subcommand;

use super::Session;
use crate::output::{Listing, say};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Create a lease and print its ID.
    ///
    /// Attach keys to it with `quartet kv put --lease ID`.
    Grant {
        /// Time to live in seconds. Without a keepalive, the lease then expires and its keys are
        /// deleted.
        ttl_seconds: u64,
    },
    /// List leases.
    Ls,
    /// Show a lease and its remaining time.
    Show {
        /// Lease ID.
        id: Segment,
    },
    /// Renew a lease once, resetting its time to live.
    Keepalive {
        /// Lease ID.
        id: Segment,
    },
    /// Revoke a lease and delete its keys.
    Revoke {
        /// Lease ID.
        id: Segment,
    },
}

pub(crate) async fn run(session: &Session, command: LeaseCommand) -> anyhow::Result<()> {
    let coordinator = session.coordinator()?.requests();
    match command {
        LeaseCommand::Grant { ttl_seconds } => {
            if let Some(lease) = session.call(coordinator.grant(ttl_seconds)).await? {
                say!("{}", lease.id);
            }
        }
        LeaseCommand::Ls => {
            if let Some(list) = session.call(coordinator.leases()).await? {
                table(&list.leases);
            }
        }
        LeaseCommand::Show { id } => {
            if let Some(lease) = session.call(coordinator.lease(id)).await? {
                table(&[lease]);
            }
        }
        LeaseCommand::Keepalive { id } => {
            session.execute(coordinator.keepalive(&id), &format!("renewed lease {id}")).await?;
        }
        LeaseCommand::Revoke { id } => {
            session.execute(coordinator.revoke(&id), &format!("revoked lease {id}")).await?;
        }
    }
    Ok(())
}

fn table(leases: &[Lease]) {
    Listing::of(leases)
        .column("LEASE", |lease| lease.id.to_string())
        .column("TTL SECONDS", |lease| lease.ttl_seconds)
        .column("SECONDS LEFT", |lease| lease.remaining_seconds)
        .print();
}
