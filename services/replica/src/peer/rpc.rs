//! What members ask each other besides the log: short questions about who leads, and whose state is right.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::replica::Position;
use chassis::StartError;
use client::Url;
use client::http::{Client, Config, Path};
use http::Method;
use replication::digest::Sum;
use replication::{Hash, MemberId};
use resilience::retry::Repeat;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio_util::task::TaskTracker;

use super::Process;
use super::connect::Ways;
use crate::config::{Member, Replication};
use crate::survey::{LogSummary, Profile, Report};
use crate::view::View;

/// Where they are asked, on the peer listener.
pub(crate) const ASK: &str = "/peer/v1/ask";
/// Nobody needs longer to answer what takes one write to a disk.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Reading every record may take this long; by default no service works longer on a request.
const COUNT_MAX: Duration = Duration::from_secs(120);

/// A question with who asks. Variants and fields are only ever added.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Asked {
    pub(crate) group: String,
    pub(crate) from: String,
    pub(crate) question: Question,
    /// The member that the sender expects at this address.
    #[serde(default)]
    pub(crate) to: Option<String>,
    /// Omitted by older releases and in requests that must not trigger a call back.
    #[serde(default)]
    pub(crate) sender: Option<Profile>,
    /// Requests [`Told::Report`] instead of the reply to `question`. Older releases ignore it.
    #[serde(default)]
    pub(crate) wants_report: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Question {
    /// Where do you stand?
    Standing,
    /// Will you follow no epoch before this one?
    Promise { epoch: u64 },
    /// Will you take no more writes, and tell me when I have all of them?
    HandOver { wait_ms: u64 },
    /// Will you become the primary?
    Lead { wait_ms: u64 },
    /// I lead: will you follow me?
    Follow,
    /// What is the digest of your state at this position? With `count`, read all records as well, and
    /// say whether they add up to it.
    Digest { at: Position, count: bool },
    /// Your state differs from mine, and most others have mine: will you look into it?
    Compare,
}

impl Question {
    /// How long an answer may take.
    pub(crate) const fn patience(self) -> Duration {
        match self {
            Self::Digest { count: true, .. } => COUNT_MAX,
            _ => ANSWER_MAX,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Told {
    /// The newest epoch it knows, where its log ends, whether it is the primary, and whether it has one.
    Standing {
        epoch: u64,
        last: Position,
        leads: bool,
        #[serde(default)]
        follows: bool,
        /// It is asking for promises.
        #[serde(default)]
        runs: bool,
        /// It lacks entries that it may have confirmed.
        #[serde(default)]
        filling: bool,
    },
    /// It will, and this is where its log ends.
    Promised {
        last: Position,
        #[serde(default)]
        filling: bool,
    },
    /// It has promised this epoch to somebody.
    Refused { epoch: u64 },
    /// It is done.
    Done,
    /// It could not.
    Failed { detail: String },
    /// The digest, the hash of the history that led to it, and whether the records add up to it.
    Digest { digest: Sum, history: Hash, adds_up: Option<bool> },
    /// The reply to a request with `wants_report`.
    Report(Box<Report>),
}

/// The ways to the other members, in the order in which a primary numbers its replicas.
#[derive(Clone)]
pub(crate) struct Members {
    pub(crate) group: String,
    pub(crate) node: String,
    others: Arc<[(Member, Client)]>,
    tasks: TaskTracker,
    elects: bool,
    is_member: bool,
    process: Process,
    /// Source of the profile that accompanies each request.
    view: Option<watch::Receiver<Arc<View>>>,
}

impl Members {
    pub(crate) fn new(
        replication: &Replication,
        node: &str,
        ways: Ways,
    ) -> Result<Self, StartError> {
        let mut others = Vec::new();
        for member in replication.others(node) {
            let failed = |error: String| {
                StartError::new(format!(
                    "replication.members: invalid peer_url `{}`: {error}",
                    member.peer_url
                ))
            };
            let url: Url = member.peer_url.parse().map_err(|error| failed(format!("{error}")))?;
            let mut config = Config { trust: Arc::clone(&ways.trust), ..Config::default() };
            // No breaker: nobody can answer for a member, and one that is back may be needed at once.
            (config.breaker.consecutive_failures, config.breaker.min_volume) = (u32::MAX, u32::MAX);
            let client = Client::new(config, [url]).map_err(|error| failed(error.to_string()))?;
            others.push((member, client));
        }
        Ok(Self {
            group: replication.group.clone(),
            node: node.to_owned(),
            others: others.into(),
            tasks: ways.tasks,
            elects: replication.elects(),
            is_member: !replication.follows(),
            process: ways.process,
            view: None,
        })
    }

    /// Sends this node's profile with every request.
    pub(crate) fn with_profile(self, view: watch::Receiver<Arc<View>>) -> Self {
        Self { view: Some(view), ..self }
    }

    /// Returns a client that sends no profile, so the recipient does not verify the sender.
    pub(crate) fn anonymous(&self) -> Self {
        Self { view: None, ..self.clone() }
    }

    /// Describes this node as of `view`.
    pub(crate) fn profile(&self, view: &View) -> Profile {
        let others = self.others.iter().map(|(member, _)| member.name.clone());
        let members: BTreeSet<_> =
            others.chain(self.is_member.then(|| self.node.clone())).collect();
        Profile { process: self.process.clone(), members, log: LogSummary::of(view) }
    }

    /// Whether the members choose their primary.
    pub(crate) const fn elects(&self) -> bool {
        self.elects
    }

    /// How many others there are.
    pub(crate) fn others(&self) -> usize {
        self.others.len()
    }

    /// Each of the others.
    pub(crate) fn all(&self) -> impl Iterator<Item = MemberId> {
        (0..self.others.len()).map(|id| MemberId(id as u32))
    }

    pub(crate) fn has(&self, node: &str) -> bool {
        self.others.iter().any(|(member, _)| member.name == node)
    }

    pub(crate) fn name(&self, member: MemberId) -> &str {
        self.others.get(member.0 as usize).map_or("unknown", |(member, _)| &member.name)
    }

    /// Where its peers reach it.
    pub(crate) fn peer_url(&self, member: MemberId) -> &str {
        &self.others[member.0 as usize].0.peer_url
    }

    /// Asks one member.
    pub(crate) async fn ask(
        &self,
        member: MemberId,
        question: Question,
        patience: Duration,
    ) -> Result<Told, client::Error> {
        self.send(member, &self.request(member, question), patience).await
    }

    /// Requests a member's report. An older release replies as it does to [`Question::Standing`].
    pub(crate) async fn request_report(&self, member: MemberId) -> Result<Told, client::Error> {
        let request = Asked { wants_report: true, ..self.request(member, Question::Standing) };
        self.send(member, &request, ANSWER_MAX).await
    }

    /// Notifies all members that this node has become the primary.
    pub(crate) fn announce_primary(&self) {
        drop(self.ask_all(Question::Follow));
    }

    fn request(&self, member: MemberId, question: Question) -> Asked {
        let view = self.view.as_ref().map(|view| Arc::clone(&view.borrow()));
        Asked {
            group: self.group.clone(),
            from: self.node.clone(),
            question,
            to: Some(self.name(member).to_owned()),
            sender: view.map(|view| self.profile(&view)),
            wants_report: false,
        }
    }

    async fn send(
        &self,
        member: MemberId,
        request: &Asked,
        timeout: Duration,
    ) -> Result<Told, client::Error> {
        let (_, client) = &self.others[member.0 as usize];
        let call = client.call(Method::POST, Path::encoded(ASK)).json(request).timeout(timeout);
        call.repeat(Repeat::Unsafe).send().await?.json()
    }

    /// Asks all of them at once. The answers come as they are given; whoever is not reached gives
    /// none. Everybody is asked to the end, also if nobody listens any more.
    pub(crate) fn ask_all(&self, question: Question) -> mpsc::Receiver<(MemberId, Told)> {
        let (answers, receiver) = mpsc::channel(self.others.len().max(1));
        for member in self.all() {
            let (members, answers) = (self.clone(), answers.clone());
            self.tasks.spawn(async move {
                match members.ask(member, question, question.patience()).await {
                    Ok(told) => {
                        let _ = answers.send((member, told)).await;
                    }
                    Err(error) => {
                        let member = members.name(member);
                        tracing::debug!(member, %error, "request to a member failed");
                    }
                }
            });
        }
        receiver
    }
}
