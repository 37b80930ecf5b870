//! Requests and setup calls for the replica service's HTTP API.

use std::time::Duration;

use anyhow::Context;
use api::replica::{
    BATCH, BatchRequest, KEYS, Operation, PROMOTE, PromoteRequest, Promoted, REPLICATION,
    ReplicationStatus, Role,
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use http::{Method, Request, StatusCode};
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use crate::load::{self, Connection, Endpoint, RetryPolicy, post_json};
use crate::payload;
use crate::poll::poll;
use crate::systems::Cluster;

/// Long enough for an election.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);
const RETRY: RetryPolicy = RetryPolicy {
    statuses: &[StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT],
    delay: POLL_INTERVAL,
    timeout: Duration::from_secs(60),
};
const FILL_CONNECTIONS: usize = 8;
/// Limits on one batch while filling. They stay within the server's limits.
const FILL_BATCH_KEYS: usize = 1000;
const FILL_BATCH_BYTES: usize = 1 << 20;
const OVERWRITE_BATCH_KEYS: usize = 10;

pub(super) fn key(number: usize) -> String {
    format!("bench-{number:010}")
}

pub(super) fn get(number: usize, consistency: &str) -> Request<Bytes> {
    load::get(&format!("{KEYS}/{}?consistency={consistency}", key(number)))
}

pub(super) fn put(number: usize, ack: &str, value_bytes: usize) -> Request<Bytes> {
    let uri = format!("{KEYS}/{}?ack={ack}", key(number));
    load::request(Method::PUT, &uri, payload::url_safe(number, value_bytes))
}

pub(super) fn batch(
    numbers: impl IntoIterator<Item = usize>,
    ack: &str,
    value_bytes: usize,
) -> Request<Bytes> {
    let put = |number| Operation::Put {
        key: key(number),
        value: Some(payload::url_safe(number, value_bytes)),
        value_base64: None,
        content_type: None,
        ttl_seconds: None,
    };
    let operations = numbers.into_iter().map(put).collect();
    post_json(&format!("{BATCH}?ack={ack}"), &BatchRequest { compares: Vec::new(), operations })
}

async fn call<T: DeserializeOwned>(
    endpoint: &Endpoint,
    request: Request<Bytes>,
) -> anyhow::Result<T> {
    let message = format!("{} {} timed out", request.method(), request.uri());
    let call = async { Connection::open(endpoint).await?.call(request).await };
    timeout(CALL_TIMEOUT, call).await.context(message)?
}

pub(super) async fn status(endpoint: &Endpoint) -> anyhow::Result<ReplicationStatus> {
    call(endpoint, load::get(REPLICATION)).await
}

/// Promotes a node to primary.
pub(super) async fn promote(endpoint: &Endpoint) -> anyhow::Result<Promoted> {
    call(endpoint, post_json(PROMOTE, &PromoteRequest::default())).await
}

/// Waits until there is a primary, and returns its index.
pub(super) async fn primary(cluster: &Cluster) -> anyhow::Result<usize> {
    let find = async || {
        let mut newest = None;
        for (index, member) in cluster.members.iter().enumerate() {
            // A deposed primary may still report that role, so the highest epoch wins.
            if let Ok(status) = status(&member.endpoint).await
                && status.role == Role::Primary
                && newest.is_none_or(|(epoch, _)| status.epoch > epoch)
            {
                newest = Some((status.epoch, index));
            }
        }
        Ok(newest.map(|(_, index)| index))
    };
    let primary = poll(POLL_INTERVAL, PRIMARY_TIMEOUT, find).await?;
    primary.with_context(|| format!("the replica group has no primary after {PRIMARY_TIMEOUT:?}"))
}

/// Writes the keys `0..keys`.
pub(super) async fn fill(
    endpoint: &Endpoint,
    keys: usize,
    value_bytes: usize,
) -> anyhow::Result<()> {
    let step = FILL_BATCH_KEYS.min(FILL_BATCH_BYTES / value_bytes).max(1);
    let writers = (0..FILL_CONNECTIONS).map(async |writer| {
        let mut connection = Connection::open(endpoint).await?;
        for first in (writer * step..keys).step_by(FILL_CONNECTIONS * step) {
            let request = batch(first..keys.min(first + step), "quorum", value_bytes);
            connection.send_with_retry(&request, &RETRY).await?;
        }
        anyhow::Ok(())
    });
    try_join_all(writers).await.map(drop)
}

/// Overwrites random keys in `0..keys` for `duration`. Returns the number of keys written.
pub(super) async fn overwrite(
    endpoint: &Endpoint,
    keys: usize,
    value_bytes: usize,
    duration: Duration,
) -> anyhow::Result<usize> {
    let end = Instant::now() + duration;
    let writers = (0..FILL_CONNECTIONS).map(async |writer| {
        let mut connection = Connection::open(endpoint).await?;
        let mut random = StdRng::seed_from_u64(writer as u64);
        let mut written = 0;
        while Instant::now() < end {
            let numbers = rand::seq::index::sample(&mut random, keys, OVERWRITE_BATCH_KEYS);
            connection.send_with_retry(&batch(numbers, "quorum", value_bytes), &RETRY).await?;
            written += OVERWRITE_BATCH_KEYS;
        }
        anyhow::Ok(written)
    });
    Ok(try_join_all(writers).await?.into_iter().sum())
}
