//! Leadership transfer and member replacement, with or without concurrent faults.
//!
//! A replacement removes the member, deletes its data, adds a new member with the same address,
//! starts it as a learner and promotes it. Each step is idempotent and is retried until it
//! succeeds.

use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Endpoint};
use crate::member::{POLL_INTERVAL, WAIT_TIMEOUT};
use crate::network::MEMBERS;

/// Longer than a membership change waits for the previous one.
const TIMEOUT: Duration = Duration::from_secs(6);
/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A member replacement in progress.
pub(crate) struct Replacement {
    number: usize,
    /// The member ID of the old member.
    id: String,
    next: Step,
    via: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Remove,
    Add,
    Promote,
    Done,
}

impl Cluster {
    /// Requests a leadership transfer to `to` through the member `via`. Returns `true` on success.
    pub(crate) async fn transfer(&self, to: usize, via: usize) -> bool {
        let body = json!({ "to": self.members[to].name() });
        let request =
            self.endpoints()[via].request(Method::POST, "/v1/cluster/transfer").json(&body);
        send(request).await.is_some_and(|(status, _)| status == 200)
    }

    /// Starts to replace a member, which may be running or dead.
    pub(crate) async fn replace(&mut self, number: usize) {
        let id = self.id_of(number).await;
        let next = Step::Remove;
        self.replacement = Some(Replacement { number, id, next, via: number });
    }

    /// Advances the replacement for up to `within`. Returns `true` if none remains in progress.
    pub(crate) async fn advance_replacement(&mut self, within: Duration) -> bool {
        let Some(mut replacement) = self.replacement.take() else { return true };
        let end = Instant::now() + within;
        while replacement.next != Step::Done {
            if end < Instant::now() {
                self.replacement = Some(replacement);
                return false;
            }
            replacement.step(self).await;
            sleep(RETRY_DELAY).await;
        }
        true
    }

    /// Completes any replacement in progress.
    pub(crate) async fn settle(&mut self) {
        if !self.advance_replacement(WAIT_TIMEOUT).await {
            let Replacement { number, next, .. } = self.replacement.as_ref().expect("not done");
            panic!("{next:?} of {number} did not complete\n{}", self.members[*number].log());
        }
    }

    async fn id_of(&self, number: usize) -> String {
        let endpoints = self.endpoints();
        let end = Instant::now() + WAIT_TIMEOUT;
        for endpoint in endpoints.iter().cycle() {
            let member = find(endpoint, self.members[number].name()).await;
            if let Some(id) = member.and_then(|member| member["id"].as_str().map(str::to_owned)) {
                return id;
            }
            assert!(Instant::now() < end, "no member list contains member {number}");
            sleep(POLL_INTERVAL).await;
        }
        unreachable!("there are members")
    }
}

impl Replacement {
    async fn step(&mut self, cluster: &mut Cluster) {
        // Rotate through the two other members.
        self.via = (self.via + 1) % MEMBERS;
        if self.via == self.number {
            self.via = (self.via + 1) % MEMBERS;
        }
        let endpoint = &cluster.endpoints()[self.via];
        let is_done = match self.next {
            Step::Remove => self.remove(endpoint).await,
            Step::Add => self.add(cluster, endpoint).await,
            Step::Promote => promote(endpoint, cluster.members[self.number].name()).await,
            Step::Done => true,
        };
        if !is_done {
            return;
        }
        self.next = match self.next {
            Step::Remove => {
                cluster.members[self.number].leave().await;
                Step::Add
            }
            Step::Add => {
                cluster.members[self.number].join_existing();
                cluster.spawn(self.number);
                Step::Promote
            }
            Step::Promote | Step::Done => Step::Done,
        };
    }

    async fn remove(&self, endpoint: &Endpoint) -> bool {
        let path = format!("/v1/cluster/members/{}", self.id);
        let send = send(endpoint.request(Method::DELETE, &path)).await;
        send.is_some_and(|(status, _)| matches!(status, 200 | 404))
    }

    async fn add(&self, cluster: &Cluster, endpoint: &Endpoint) -> bool {
        let member = &cluster.members[self.number];
        let body = json!({ "name": member.name(), "peer_url": member.peer_url() });
        let request = endpoint.request(Method::POST, "/v1/cluster/members").json(&body);
        let send = send(request).await;
        send.is_some_and(|(status, problem)| status == 201 || problem["code"] == "already-exists")
    }
}

/// Requests the promotion of a learner. Returns `true` if the member is a voter.
pub(crate) async fn promote(endpoint: &Endpoint, name: &str) -> bool {
    let path = format!("/v1/cluster/members/{name}/promote");
    if send(endpoint.request(Method::POST, &path)).await.is_some_and(|(status, _)| status == 200) {
        return true;
    }
    // An earlier promotion may have succeeded although its response was lost.
    let member = find(endpoint, name).await;
    member.is_some_and(|member| member["role"] != "learner" && member["started"] == true)
}

/// Returns the entry of `name` in the member list of `endpoint`.
async fn find(endpoint: &Endpoint, name: &str) -> Option<Value> {
    let (200, cluster) = send(endpoint.request(Method::GET, "/v1/cluster")).await? else {
        return None;
    };
    cluster["members"].as_array()?.iter().find(|member| member["name"] == name).cloned()
}

async fn send(request: RequestBuilder) -> Option<(u16, Value)> {
    let send = request.timeout(TIMEOUT).send().await.ok()?;
    Some((send.status().as_u16(), send.json().await.ok()?))
}
