//! `quartet transaction`: shows and aborts the transactions of Kafka producers.

use api::broker::Transaction;
use clap::Subcommand;
use client::request::Request;

use super::{Session, or_dash};
use crate::output::Listing;
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum TransactionCommand {
    /// List the open transactions with their age and partitions.
    Ls,
    /// Show the latest transaction of a transactional ID.
    Show {
        /// Transactional ID.
        id: Segment,
    },
    /// Abort the ongoing transaction of a transactional ID, and fence its producer.
    Abort {
        /// Transactional ID.
        id: Segment,
    },
}

pub(crate) async fn run(session: &Session, command: TransactionCommand) -> anyhow::Result<()> {
    let broker = session.broker()?;
    match command {
        TransactionCommand::Ls => {
            if let Some(list) = session.call(broker.transactions()).await? {
                print(&list.transactions);
            }
            Ok(())
        }
        TransactionCommand::Show { id } => show(session, broker.transaction(&id)).await,
        TransactionCommand::Abort { id } => show(session, broker.abort_transaction(&id)).await,
    }
}

async fn show(session: &Session, request: Request<Transaction>) -> anyhow::Result<()> {
    if let Some(transaction) = session.call(request).await? {
        print(&[transaction]);
    }
    Ok(())
}

fn print(transactions: &[Transaction]) {
    let joined = |names: &[String]| or_dash((!names.is_empty()).then(|| names.join(", ")));
    Listing::of(transactions)
        .column("ID", |transaction| &transaction.id)
        .column("STATE", |transaction| &transaction.state)
        .column("AGE", |transaction| {
            or_dash(transaction.age_seconds.map(|age| format!("{age:.0}s")))
        })
        .column("TIMEOUT", |transaction| {
            format!("{}s", f64::from(transaction.timeout_ms) / 1_000.0)
        })
        .column("PARTITIONS", |transaction| joined(&transaction.partitions))
        .column("GROUPS", |transaction| joined(&transaction.groups))
        .print();
}
