//! Election observers, which reconnect when their stream breaks.

use std::sync::Arc;
use std::time::Duration;

use client::http::{Event, EventParser};
use reqwest::{Method, Response};
use serde_json::Value;
use sim::Rng;
use sim::elections::{LeaderState, Observed};
use tokio::time::{sleep, timeout};

use super::Shared;
use super::watchers::{IDLE_TIMEOUT, RECONNECT_DELAY, STREAM_TIMEOUT, next, open};

/// Interval of the check for the end of the run.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Observer {
    shared: Arc<Shared>,
    rng: Rng,
    election: &'static str,
    /// The index of its entry in the record.
    index: usize,
}

impl Observer {
    pub(super) fn new(election: &'static str, shared: Arc<Shared>, rng: Rng) -> Self {
        let name = format!("observer of {election}");
        let observed = Observed { name, election: election.to_owned(), streams: Vec::new() };
        let index = {
            let mut record = shared.recorder.record();
            record.observed.push(observed);
            record.observed.len() - 1
        };
        Self { shared, rng, election, index }
    }

    pub(super) async fn run(mut self) {
        while !self.shared.is_over() {
            self.observe().await;
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Reads one stream until it ends or is idle for too long.
    async fn observe(&mut self) {
        let path = format!("/v1/elections/{}/observe", self.election);
        let endpoint = self.shared.any_endpoint(&mut self.rng);
        let request = endpoint.request(Method::GET, &path).timeout(STREAM_TIMEOUT);
        let Some(mut stream) = open(request).await else { return };
        self.shared.recorder.record().observed[self.index].streams.push(Vec::new());
        let mut parser = EventParser::default();
        while let Some(chunk) = self.next_chunk(&mut stream).await {
            parser.push(&chunk);
            while let Some(message) = parser.take().expect("the stream is valid SSE") {
                let state = parse_event(&message);
                let streams = &mut self.shared.recorder.record().observed[self.index].streams;
                streams.last_mut().expect("the stream is recorded").extend(state);
            }
        }
    }

    async fn next_chunk(&self, stream: &mut Response) -> Option<Vec<u8>> {
        let next = async {
            let mut next = Box::pin(next(stream));
            loop {
                match timeout(STOP_CHECK_INTERVAL, &mut next).await {
                    Ok(chunk) => return chunk,
                    Err(_) if self.shared.is_over() => return None,
                    Err(_) => {}
                }
            }
        };
        timeout(IDLE_TIMEOUT, next).await.ok().flatten()
    }
}

/// Parses an event. Its ID is the revision of the leader change.
fn parse_event(message: &Event) -> Option<LeaderState> {
    let leader = match message.event.as_str() {
        "leader" => {
            let data: Value = serde_json::from_str(&message.data).expect("a candidate");
            let token = data["fencing_token"].as_u64().expect("a token");
            Some((token, data["value"].as_str().expect("a value").to_owned()))
        }
        "vacant" => None,
        // The node has lost the quorum and closes the stream.
        "error" if message.data.contains("\"no-leader\"") => return None,
        other => panic!("an observer got {other}"),
    };
    Some(LeaderState { revision: message.id.parse().expect("an id is a revision"), leader })
}
