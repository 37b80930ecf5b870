//! A service whose state is the list of its log entries.

use std::sync::{Mutex, MutexGuard};

use archive::lag::{Lag, LaggingGroup, Omissions};
use archive::{BaseRequest, ChangesRequest, Checkpoint, Frame, Operation, Start};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use crate::format::Origin;
use crate::run::source::{Body, NodeStatus, ServiceError, Source};

/// The number of entries in a reusable part.
pub(super) const PART_ENTRIES: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) time_ms: u64,
    /// Counts from 1.
    pub(super) position: usize,
    pub(super) text: String,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) service: String,
    pub(super) history: String,
    pub(super) ancestors: Vec<String>,
    pub(super) now_ms: u64,
    pub(super) entries: Vec<Entry>,
    /// The number of entries that the log no longer has.
    pub(super) compacted: usize,
    /// Ends the next response after this share of its bytes, in percent.
    pub(super) next_response_percent: Option<usize>,
    /// A base does not start until this is false.
    pub(super) are_bases_stalled: bool,
    pub(super) reused_parts: usize,
    pub(super) reported_archived_ms: u64,
    pub(super) reported_failure: String,
    /// Requests for a base fail while this is true.
    pub(super) are_bases_rejected: bool,
    /// The time since which a group without entries is unavailable.
    pub(super) unavailable_since_ms: Option<u64>,
    /// The time of the newest base, if it lacks that group.
    pub(super) omitted_since_ms: Option<u64>,
    /// Stands for the positions of idle groups in the cursor.
    pub(super) idle_positions: String,
    /// The machine of the archiver, and the address at which it reaches this service.
    pub(super) machine: String,
    pub(super) endpoint: String,
    /// The nodes of other clusters that the archiver can reach.
    pub(super) other_nodes: Vec<NodeStatus>,
    /// The values of `compacted` on the other endpoints, in the order of failovers.
    pub(super) standby_compacted: Vec<usize>,
}

#[derive(Default)]
pub(super) struct ModelService(Mutex<State>);

impl ModelService {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl State {
    /// Appends an entry. A text that starts with `purge` is a destructive operation.
    pub(super) fn write(&mut self, text: &str) {
        self.now_ms += 1;
        let position = self.entries.len() + 1;
        self.entries.push(Entry { time_ms: self.now_ms, position, text: text.to_owned() });
    }

    fn start(&self) -> Frame {
        Frame::Start(Start::new(&self.service, self.history.clone(), self.ancestors.clone()))
    }

    fn end(&self) -> [Frame; 2] {
        let position = self.entries.len().to_string();
        let cursor = format!("{position}{}", self.idle_positions).into();
        let mut checkpoint = Checkpoint::new(self.now_ms, position, cursor);
        if let Some(time_ms) = self.omitted_since_ms.or(self.unavailable_since_ms) {
            let own_ms = self.omitted_since_ms.is_none().then_some(time_ms);
            let group = LaggingGroup::new("group `down`".to_owned(), own_ms);
            let mut lag = Lag::new(self.now_ms, vec![group]).unwrap();
            lag.needs_base = self.unavailable_since_ms.is_none();
            checkpoint.time_ms = time_ms;
            checkpoint.lag = Some(lag);
        }
        [Frame::Checkpoint(checkpoint), Frame::End]
    }

    fn base(&mut self, request: &BaseRequest) -> Vec<Frame> {
        if self.unavailable_since_ms.is_some() && request.omissions == Omissions::None {
            return Vec::new();
        }
        self.omitted_since_ms = self.unavailable_since_ms.and(Some(self.now_ms));
        let mut frames = vec![self.start()];
        frames.push(Frame::Part { name: "settings".to_owned(), is_reusable: false });
        for (number, entries) in self.entries.chunks(PART_ENTRIES).enumerate() {
            let name = format!("part-{number}");
            if request.history == self.history && request.stored_parts.contains(&name) {
                self.reused_parts += 1;
                frames.push(Frame::Reused { name });
            } else {
                frames.push(Frame::Part { name, is_reusable: entries.len() == PART_ENTRIES });
                frames.extend(entries.iter().map(data));
            }
        }
        frames.extend(self.end());
        frames
    }

    fn changes(&mut self, request: &ChangesRequest) -> Vec<Frame> {
        let after: usize = std::str::from_utf8(&request.cursor)
            .unwrap()
            .trim_end_matches(&self.idle_positions)
            .parse()
            .unwrap_or(0);
        if request.history != self.history || after < self.compacted {
            return vec![self.start(), Frame::NeedsBase("the log was compacted".to_owned())];
        }
        self.reported_archived_ms = request.archived_ms;
        self.reported_failure.clone_from(&request.failure);
        let mut frames = vec![self.start()];
        for entry in &self.entries[after..] {
            if entry.text.starts_with("purge") {
                let purge = Operation::new(entry.time_ms, "purge", entry.text.clone());
                frames.push(Frame::Operation(
                    purge.with_position_before((entry.position - 1).to_string()),
                ));
            }
            frames.push(data(entry));
        }
        frames.extend(self.end());
        frames
    }
}

fn data(entry: &Entry) -> Frame {
    Frame::Data(archive::encode(entry))
}

#[async_trait]
impl Source for ModelService {
    async fn post(&self, route: &'static str, request: Bytes) -> Result<Body, ServiceError> {
        let is_base = route == archive::BASE_ROUTE;
        if is_base && self.state().are_bases_rejected {
            return Err(ServiceError::Failed("overloaded".to_owned()));
        }
        let frames = if is_base {
            self.state().base(&archive::read(&mut &request[..]).unwrap())
        } else {
            self.state().changes(&archive::read(&mut &request[..]).unwrap())
        };
        while is_base && self.state().are_bases_stalled {
            tokio::task::yield_now().await;
        }
        let mut body = Vec::new();
        for frame in &frames {
            body.extend_from_slice(&archive::encode(frame));
        }
        if let Some(percent) = self.state().next_response_percent.take() {
            body.truncate(body.len() * percent / 100);
        }
        let second_half = body.split_off(body.len() / 2);
        Ok(stream::iter([Ok(body.into()), Ok(second_half.into())]).boxed())
    }

    fn fail_over(&self) {
        let state = &mut *self.state();
        state.standby_compacted.push(state.compacted);
        state.compacted = state.standby_compacted.remove(0);
    }

    fn endpoint_count(&self) -> usize {
        1 + self.state().standby_compacted.len()
    }

    async fn origin(&self, start: &Start) -> Origin {
        let state = self.state();
        Origin {
            machine: state.machine.clone(),
            endpoints: vec![state.endpoint.clone()],
            cluster_id: Some(start.history.clone()),
        }
    }

    async fn probe(&self, _service: &str, endpoints: &[String]) -> Vec<NodeStatus> {
        let mut nodes = self.state().other_nodes.clone();
        nodes.retain(|node| endpoints.contains(&node.endpoint));
        nodes
    }
}
