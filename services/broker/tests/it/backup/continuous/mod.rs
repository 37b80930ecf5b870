//! Continuous backups, with a minimal archiver that speaks the protocol of the `archive` crate.

mod bases;
mod gaps;
mod lag;
mod point_in_time;
mod routing;
mod shares;

use std::collections::BTreeMap;
use std::path::Path;

use archive::lag::Omissions;
use archive::{BASE_ROUTE, BaseRequest, CHANGES_ROUTE, ChangesRequest, Checkpoint, Frame, Start};
use broker::Config;
use chassis::clock::Clock;
use reqwest::{Method, RequestBuilder, Response};
use tempfile::TempDir;

use super::restore_with;
use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;
use crate::server::Broker;

/// A broker to which the archiver sends its requests.
trait Endpoint {
    fn archive_request(&self, path: &str) -> RequestBuilder;
}

impl Endpoint for Broker {
    fn archive_request(&self, path: &str) -> RequestBuilder {
        self.request(Method::POST, path)
    }
}

/// A cluster, and the index of one of its brokers.
impl Endpoint for (&Cluster, usize) {
    fn archive_request(&self, path: &str) -> RequestBuilder {
        self.0.request(self.1, Method::POST, path)
    }
}

/// A base and the batches after it.
#[derive(Clone, Default)]
struct Archive {
    /// The frames of each response, with the reused parts filled in.
    responses: Vec<Vec<Frame>>,
    /// The reusable parts of all bases so far.
    parts: BTreeMap<String, Vec<Frame>>,
    /// By default, the requests are those of the archiver of 0.3.0.
    accepts_lag: bool,
    omissions: Omissions,
}

impl Archive {
    async fn start(endpoint: &impl Endpoint) -> Self {
        let mut archive = Self::default();
        archive.take_base(endpoint).await;
        archive
    }

    /// Replaces the base and the batches. Returns the size of the data that the broker has sent.
    async fn take_base(&mut self, endpoint: &impl Endpoint) -> usize {
        let mut request = BaseRequest::new(String::new(), Vec::new());
        request.accepts_lag = self.accepts_lag;
        request.omissions.clone_from(&self.omissions);
        if !self.responses.is_empty() {
            request.history.clone_from(&self.origin().history);
            request.stored_parts = self.parts.keys().cloned().collect();
        }
        let request = endpoint.archive_request(BASE_ROUTE).body(archive::encode(&request));
        let received = frames(request.send_when_available().await).await;
        let bytes = data_bytes(&received);
        let mut base = Vec::new();
        for part in received.chunk_by(|_, next| matches!(next, Frame::Data(_))) {
            match &part[0] {
                Frame::Reused { name } => base.extend_from_slice(&self.parts[name]),
                Frame::Part { name, is_reusable: true } => {
                    self.parts.insert(name.clone(), part.to_vec());
                    base.extend_from_slice(part);
                }
                _ => base.extend_from_slice(part),
            }
        }
        self.responses = vec![base];
        bytes
    }

    /// Requests one batch. Returns the size of its data, or the reason why a new base is needed.
    async fn poll(&mut self, endpoint: &impl Endpoint) -> Result<usize, String> {
        let Checkpoint { time_ms, cursor, .. } = self.checkpoint().clone();
        let history = self.origin().history.clone();
        let mut request = ChangesRequest::new(history, cursor, time_ms);
        request.accepts_lag = self.accepts_lag;
        let request = archive::encode(&request);
        let request = endpoint.archive_request(CHANGES_ROUTE).body(request);
        let batch = frames(request.send_when_available().await).await;
        if let Some(Frame::NeedsBase(reason)) = batch.get(1) {
            return Err(reason.clone());
        }
        let bytes = data_bytes(&batch);
        self.responses.push(batch);
        assert!(self.checkpoint().time_ms >= time_ms);
        Ok(bytes)
    }

    /// Polls until the archive has every write so far, and returns the time of that checkpoint.
    async fn catch_up(&mut self, endpoint: &impl Endpoint) -> u64 {
        let now_ms = separate_in_time().await;
        eventually("the archive has caught up", async || {
            self.poll(endpoint).await.unwrap();
            self.checkpoint().time_ms >= now_ms
        })
        .await;
        self.checkpoint().time_ms
    }

    fn origin(&self) -> &Start {
        let Frame::Start(start) = &self.responses[0][0] else { panic!("the base has no start") };
        start
    }

    fn checkpoint(&self) -> &Checkpoint {
        let last = self.responses.last().unwrap().as_slice();
        let [.., Frame::Checkpoint(checkpoint), Frame::End] = last else { panic!("no checkpoint") };
        checkpoint
    }

    /// Returns the time and the description of each destructive operation.
    fn operations(&self) -> Vec<(u64, String)> {
        let operations = self.responses.iter().flatten().filter_map(|frame| match frame {
            Frame::Operation(found) => {
                Some((found.time_ms, format!("{} {}", found.kind, found.target)))
            }
            _ => None,
        });
        operations.collect()
    }

    /// Returns the input of `restore`.
    fn stream(&self) -> Vec<u8> {
        let frames = self.responses.iter().flatten().chain([&Frame::End]);
        frames.map(archive::encode).collect::<Vec<_>>().concat()
    }

    fn restore(&self, until_ms: Option<u64>) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        let option = until_ms.map(|until_ms| format!("--until-ms={until_ms}"));
        restore_into(&self.stream(), option.as_deref(), dir.path()).unwrap();
        dir
    }

    async fn start_restored(&self, until_ms: Option<u64>) -> Broker {
        Broker::start_in(self.restore(until_ms), Config::default()).await
    }
}

async fn frames(response: Response) -> Vec<Frame> {
    assert_eq!(response.status(), 200, "{}", response.text().await.unwrap());
    let body = response.bytes().await.unwrap();
    let mut input = &body[..];
    std::iter::from_fn(|| (!input.is_empty()).then(|| archive::read(&mut input).unwrap())).collect()
}

fn data_bytes(frames: &[Frame]) -> usize {
    frames.iter().map(|frame| if let Frame::Data(data) = frame { data.len() } else { 0 }).sum()
}

/// Returns a time that is after all earlier writes and before all later ones. The margin covers the
/// rounding of the brokers' clocks.
async fn separate_in_time() -> u64 {
    const MARGIN_MS: u64 = 5;
    let time_ms = Clock::system().unix_ms() + MARGIN_MS;
    until_time(time_ms + MARGIN_MS).await;
    time_ms
}

async fn until_time(time_ms: u64) {
    let has_passed = async || Clock::system().unix_ms() > time_ms;
    testkit::eventually("the clock has advanced", has_passed).await;
}

/// Runs `quartet-broker restore --archive-stream`. Both results hold its stderr.
fn restore_into(stream: &[u8], option: Option<&str>, data_dir: &Path) -> Result<String, String> {
    let options: Vec<_> =
        ["--archive-stream", "--suspend=none"].into_iter().chain(option).collect();
    restore_with(stream, data_dir, &options)
}
