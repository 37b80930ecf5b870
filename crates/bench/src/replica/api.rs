//! The requests that are measured, and what a measurement needs of a cluster.

use std::time::Duration;

use ::api::replica::{
    BATCH, BatchRequest, KEYS, Operation, PROMOTE, PromoteRequest, REPLICATION, ReplicationStatus,
    Role,
};
use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::future::try_join_all;
use http::header::CONTENT_TYPE;
use http::{Request, StatusCode};
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use super::super::load::{Connection, Target};
use super::super::systems::Cluster;

/// A group may be choosing its primary.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(60);
/// One question.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Nobody has too much to do for longer.
const OVERLOAD_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(5);
/// Those that fill a store.
const FILLERS: usize = 8;

pub(super) fn key(number: usize) -> String {
    format!("bench-{number:010}")
}

/// Text, so that every API takes it as it is; without a pattern, so that nothing compresses it.
pub(super) fn value(number: usize, bytes: usize) -> String {
    let mut random = vec![0; bytes];
    StdRng::seed_from_u64(number as u64).fill_bytes(&mut random);
    let mut text = URL_SAFE_NO_PAD.encode(random);
    text.truncate(bytes);
    text
}

pub(super) fn get(number: usize, consistency: &str) -> Request<Bytes> {
    Request::get(format!("{KEYS}/{}?consistency={consistency}", key(number)))
        .body(Bytes::new())
        .expect("generated keys need no escaping")
}

pub(super) fn put(number: usize, ack: &str, value: String) -> Request<Bytes> {
    Request::put(format!("{KEYS}/{}?ack={ack}", key(number)))
        .body(value.into())
        .expect("generated keys need no escaping")
}

/// These keys in one request.
pub(super) fn batch(
    numbers: impl IntoIterator<Item = usize>,
    ack: &str,
    bytes: usize,
) -> Request<Bytes> {
    let put = |number| Operation::Put {
        key: key(number),
        value: Some(value(number, bytes)),
        value_base64: None,
        content_type: None,
        ttl_seconds: None,
    };
    let operations = numbers.into_iter().map(put).collect();
    let batch = BatchRequest { compares: Vec::new(), operations };
    post(&format!("{BATCH}?ack={ack}"), &batch)
}

pub(super) fn post(path: &str, body: &impl serde::Serialize) -> Request<Bytes> {
    let body = serde_json::to_vec(body).expect("the request body serializes to JSON");
    Request::post(path)
        .header(CONTENT_TYPE, "application/json")
        .body(body.into())
        .expect("the path is a constant")
}

async fn call<T: DeserializeOwned>(target: &Target, request: Request<Bytes>) -> anyhow::Result<T> {
    let what = format!("{} {}", request.method(), request.uri());
    let exchange = async { Connection::open(target).await?.send(request).await };
    let answer =
        timeout(ASK_TIMEOUT, exchange).await.with_context(|| format!("{what} timed out"))??;
    ensure!(answer.status.is_success(), "{what} returned {answer}");
    serde_json::from_slice(&answer.body).with_context(|| format!("{what} returned invalid JSON"))
}

pub(super) async fn status(target: &Target) -> anyhow::Result<ReplicationStatus> {
    let request = Request::get(REPLICATION).body(Bytes::new()).expect("the path is a constant");
    call(target, request).await
}

/// Asks a node to become the primary.
pub(super) async fn promote(target: &Target) -> anyhow::Result<()> {
    let request = post(PROMOTE, &PromoteRequest::default());
    call(target, request).await.map(|_: api::replica::Promoted| ())
}

/// Which member is the primary, once there is one.
pub(super) async fn primary(cluster: &Cluster) -> anyhow::Result<usize> {
    let deadline = Instant::now() + PRIMARY_TIMEOUT;
    loop {
        let mut newest = None;
        for (at, member) in cluster.members.iter().enumerate() {
            // One that was just replaced may not know it yet.
            if let Ok(status) = status(&member.target).await
                && status.role == Role::Primary
                && newest.is_none_or(|(epoch, _)| epoch < status.epoch)
            {
                newest = Some((status.epoch, at));
            }
        }
        if let Some((_, at)) = newest {
            return Ok(at);
        }
        if Instant::now() >= deadline {
            bail!("the replica group has no primary after {PRIMARY_TIMEOUT:?}");
        }
        sleep(POLL).await;
    }
}

/// Puts keys from 0 on, with values of so many bytes.
pub(super) async fn fill(target: &Target, keys: usize, bytes: usize) -> anyhow::Result<()> {
    /// In one request: enough to be soon done, few enough for the largest batch.
    const KEYS_MAX: usize = 1000;
    const BYTES_MAX: usize = 1 << 20;
    let step = KEYS_MAX.min(BYTES_MAX / bytes).max(1);
    try_join_all((0..FILLERS).map(async |filler| {
        let mut connection = Connection::open(target).await?;
        for first in (filler * step..keys).step_by(FILLERS * step) {
            let request = batch(first..keys.min(first + step), "quorum", bytes);
            until_taken(&mut connection, &request).await?;
        }
        anyhow::Ok(())
    }))
    .await?;
    Ok(())
}

/// Puts random ones of so many keys again, a few in each request, for `time`. Returns how many.
pub(super) async fn overwrite(
    target: &Target,
    keys: usize,
    bytes: usize,
    time: Duration,
) -> anyhow::Result<usize> {
    const STEP: usize = 10;
    let end = Instant::now() + time;
    let written = try_join_all((0..FILLERS).map(async |filler| {
        let mut connection = Connection::open(target).await?;
        let (mut random, mut written) = (StdRng::seed_from_u64(filler as u64), 0);
        while Instant::now() < end {
            let numbers = rand::seq::index::sample(&mut random, keys, STEP);
            until_taken(&mut connection, &batch(numbers, "quorum", bytes)).await?;
            written += STEP;
        }
        anyhow::Ok(written)
    }));
    Ok(written.await?.into_iter().sum())
}

/// Sends it again while the node says that it has too much to do, as clients are told to.
async fn until_taken(connection: &mut Connection, request: &Request<Bytes>) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let answer = connection.send(request.clone()).await?;
        if answer.status.is_success() {
            return Ok(());
        }
        let may_repeat =
            matches!(answer.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT);
        ensure!(
            may_repeat && began.elapsed() < OVERLOAD_MAX,
            "{} {} returned {answer}",
            request.method(),
            request.uri()
        );
        sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_has_its_length_and_needs_no_escaping() {
        for bytes in [1, 100, 256, 1024] {
            let value = value(7, bytes);
            assert_eq!(value.len(), bytes);
            assert!(
                value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            );
        }
        assert_ne!(value(1, 256), value(2, 256));
    }
}
