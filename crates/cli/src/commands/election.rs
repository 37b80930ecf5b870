//! `quartet election`: leader elections in the coordinator.

use anyhow::Context as _;
use api::coordinator::{CampaignRequest, Candidate, Election, LeaseId, Text};
use clap::Subcommand;
use serde_json::{Value, json};

use super::{Session, kv, long_poll_timeout};
use crate::http::HttpError;
use crate::output::{self, Output, Table, say};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum ElectionCommand {
    /// Campaign for leadership and print the lease and fencing token.
    Campaign {
        /// Election name.
        name: Segment,
        /// Value to publish as the leader, such as an address.
        #[arg(default_value = "", hide_default_value = true)]
        value: String,
        /// Seconds after the last lease keepalive at which leadership ends. Default: 60.
        #[arg(long, value_name = "SECONDS", conflicts_with = "lease")]
        ttl: Option<u64>,
        /// Seconds to wait if there is already a leader, at most 60.
        #[arg(long, default_value = "0", value_name = "SECONDS")]
        wait: u64,
        /// Existing lease to campaign with. Default: a new lease.
        #[arg(long, value_name = "ID")]
        lease: Option<LeaseId>,
        /// Idempotency key: a retry with the same key returns the same candidacy.
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
    },
    /// Give up leadership or withdraw a candidacy.
    Resign {
        /// Election name.
        name: Segment,
        /// Lease ID, as printed by `quartet election campaign`.
        lease: LeaseId,
    },
    /// Show the leader and the waiting candidates.
    Show {
        /// Election name.
        name: Segment,
    },
    /// Print the current leader, then stream leadership changes until Ctrl-C.
    Observe {
        /// Election name.
        name: Segment,
    },
}

pub(crate) async fn run(session: &Session, command: ElectionCommand) -> anyhow::Result<()> {
    let coordinator = session.coordinator()?.requests();
    match command {
        ElectionCommand::Campaign { name, value, ttl, wait, lease, idempotency_key } => {
            let value = Some(Text::Plain(value));
            let body = CampaignRequest { value, ttl_seconds: ttl, wait_seconds: Some(wait), lease };
            let request = coordinator
                .campaign(&name, &body)
                .idempotency_key(idempotency_key.as_deref())
                .timeout(long_poll_timeout(wait as f64));
            let Some(leader) = session.call(request).await? else { return Ok(()) };
            let Candidate { name, lease, fencing_token, .. } = leader;
            say!("elected leader of {name} with lease {lease}, fencing token {fencing_token}");
        }
        ElectionCommand::Resign { name, lease } => {
            if session.call(coordinator.resign(&name, lease)).await?.is_some() {
                say!("resigned from {name}");
            }
        }
        ElectionCommand::Show { name } => {
            if let Some(election) = session.call(coordinator.election(&name)).await? {
                show(election);
            }
        }
        ElectionCommand::Observe { name } => observe(session, &name).await?,
    }
    Ok(())
}

fn show(election: Election) {
    let mut table = Table::new(["ROLE", "VALUE", "LEASE", "FENCING TOKEN"]);
    let mut row = |role: &str, candidate: &Candidate| {
        let token = candidate.fencing_token.to_string();
        let lease = candidate.lease.to_string();
        table.row([role.to_owned(), kv::text(&candidate.value), lease, token]);
    };
    match &election.leader {
        Some(leader) => row("leader", leader),
        None => return say!("election {} has no leader", election.name),
    }
    election.candidates.iter().for_each(|candidate| row("candidate", candidate));
    table.print();
}

async fn observe(session: &Session, name: &str) -> anyhow::Result<()> {
    let mut events = session.coordinator()?.observe(name).await.map_err(HttpError::from)?;
    loop {
        let event = events.next().await.context("the election stream failed")?;
        if session.output == Output::Json {
            let data: Value = serde_json::from_str(&event.data)?;
            say!("{}", json!({ "event": event.event, "data": data }));
        } else if event.event == "leader" {
            let leader: Candidate = serde_json::from_str(&event.data)?;
            let Candidate { value, lease, fencing_token, .. } = leader;
            let value = kv::text(&value);
            output::event(&format!("leader {value}, lease {lease}, fencing token {fencing_token}"));
        } else if event.event == "vacant" {
            say!("no leader");
        }
    }
}
