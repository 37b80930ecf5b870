//! Reads the stored totals back for comparison with the input.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use api::problem::Code;
use client::replica::{ReadOptions, Replica};

use super::expected::Totals;
use super::ledger::Account;
use super::{Demo, REPLICA, RETRY_LIMIT, TOPIC, key};

/// Reads the totals of every carrier through a replica that has seen the last write.
pub(crate) async fn read_back(
    demo: &Demo,
    expected: &BTreeMap<String, Totals>,
) -> anyhow::Result<BTreeMap<String, Totals>> {
    let primary = demo.replica.list(b"", None, Some(1), &ReadOptions::strong()).await?;
    let token = primary.position.to_string();
    let mut stored = BTreeMap::new();
    for carrier in expected.keys() {
        let flights = account(demo, &key("flights", carrier), &token).await?;
        let late = account(demo, &key("late", carrier), &token).await?;
        let sum =
            |account: &Account, name: &str| account.sums.get(name).copied().unwrap_or_default();
        let count =
            |account: &Account, name: &str| u64::try_from(sum(account, name)).unwrap_or_default();
        let totals = Totals {
            flights: count(&flights, "flights"),
            cancelled: count(&flights, "cancelled"),
            late: count(&late, "late"),
            late_minutes: sum(&late, "late_minutes"),
        };
        stored.insert(carrier.clone(), totals);
    }
    Ok(stored)
}

async fn account(demo: &Demo, key: &str, token: &str) -> anyhow::Result<Account> {
    let replica = Replica::new(demo.http.client(&demo.cluster.url(REPLICA))?).requests();
    let request =
        replica.get(key.as_bytes()).consistency(Some("session")).session_token(Some(token));
    let response = match request.send_with_retry(RETRY_LIMIT).await {
        // Nothing was counted, as for a carrier that was never late.
        Err(error) if error.known_code() == Some(Code::KeyNotFound) => {
            return Ok(Account::default());
        }
        other => other.with_context(|| format!("cannot read `{key}` from {}", REPLICA.name()))?,
    };
    match response.reply().header(api::headers::ROLE) {
        Some("replica") => (),
        role => {
            bail!("{} has the role {}, expected replica", REPLICA.name(), role.unwrap_or("unknown"))
        }
    }
    response.reply().json().with_context(|| format!("cannot parse the totals in `{key}`"))
}

/// Returns the number of messages in the topic. It exceeds the number of flights if a retry was
/// stored twice.
pub(crate) async fn messages_in_topic(demo: &Demo) -> anyhow::Result<u64> {
    Ok(demo.broker.topic(TOPIC).await?.messages)
}
