//! `quartet lease`: coordinator leases, which delete their keys when they expire.

use api::coordinator::Lease;
use clap::Subcommand;

use super::Session;
use crate::output::{Table, say};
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
            let Some(lease) = session.call(coordinator.grant(ttl_seconds)).await? else {
                return Ok(());
            };
            say!("{}", lease.id);
            Ok(())
        }
        LeaseCommand::Ls => {
            let Some(list) = session.call(coordinator.leases()).await? else {
                return Ok(());
            };
            table(&list.leases);
            Ok(())
        }
        LeaseCommand::Show { id } => {
            let lease = session.call(coordinator.lease(id)).await?;
            lease.inspect(|lease| table(std::slice::from_ref(lease)));
            Ok(())
        }
        LeaseCommand::Keepalive { id } => {
            session.execute(coordinator.keepalive(&id), &format!("renewed lease {id}")).await
        }
        LeaseCommand::Revoke { id } => {
            session.execute(coordinator.revoke(&id), &format!("revoked lease {id}")).await
        }
    }
}

fn table(leases: &[Lease]) {
    let mut table = Table::new(["LEASE", "TTL SECONDS", "SECONDS LEFT"]);
    for lease in leases {
        let left = lease.remaining_seconds.to_string();
        table.row([lease.id.to_string(), lease.ttl_seconds.to_string(), left]);
    }
    table.print();
}
