//! Questions among groups, on the peer listeners.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::Outcome;
use client::http::{Client, Path};
use http::Method;
use replication::Position;
use replication::slots::{Arrival, SlotSet, Table};
use resilience::retry::Repeat;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio::time::timeout_at;

use super::{Group, Groups, Known, LOOK_MAX, Progress};
use crate::driver::{Order, Placing};
use crate::replica::ReplicaHandle;
use crate::replica::read::ReadError;
use crate::view::Side;
use crate::write::{Acked, Refusal, WriteError, Writer};

/// Where they are asked.
pub(crate) const ASK: &str = "/peer/v1/slots";
/// An answer takes a quorum at most.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// A question with who asks. Variants and fields are only ever added.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Asked {
    /// The group that is asked.
    pub(crate) group: String,
    /// The group that asks.
    pub(crate) from: String,
    pub(crate) question: Question,
}

/// All but the first are for the primary.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Question {
    /// What do you have, as far as you know?
    Table,
    /// Have you given us what we expect? Give nothing more until we ask anew.
    Settle,
    /// Will you have writes of these slots wait?
    Fence { token: u64, slots: SlotSet },
    /// Will you give us what is behind this fence?
    Give { token: u64 },
    /// Will you expect these slots?
    Expect { arrivals: Vec<Arrival> },
    /// Will you leave slots where they are that are on their way to you?
    Refuse,
    /// Will you, the first group, begin anew with slots that no group has? These are the tables of all.
    Adopt { all: Vec<Table> },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Told {
    /// It is done, and this is the group's table since.
    Table {
        table: Box<Table>,
        at: Position,
        leads: bool,
        /// The group that begins with all slots, as this one is configured.
        first: String,
        primary: Option<String>,
        #[serde(default)]
        progress: Option<Progress>,
    },
    /// This node is not, or not certainly, the one to ask.
    NotPrimary { primary: Option<String> },
    /// It was not done, or nobody knows.
    Failed { detail: String },
}

/// A group did not do what it was asked, as far as is known.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    #[error(
        "replication group `{0}` does not exist; GET /v1/slots lists the groups in replication.groups"
    )]
    NoGroup(String),
    #[error("no primary of replication group `{0}` is reachable; check its nodes and retry")]
    NoPrimary(String),
    #[error("no primary of replication group `{group}` is reachable: {cause}")]
    Unreachable { group: String, cause: String },
    #[error("slots are still moving; retry when the moves have finished")]
    StillMoving,
    #[error("the request to replication group `{group}` failed: {detail}")]
    Failed { group: String, detail: String },
}

/// What the primary of a group answered.
pub(crate) struct Answer {
    pub(crate) table: Table,
    pub(crate) at: Position,
    pub(crate) first: String,
}

impl Groups {
    /// Asks one node.
    async fn ask_node(
        &self,
        (group, client): (&Group, &Client),
        question: Question,
        patience: Duration,
    ) -> Result<Told, client::Error> {
        let asked = Asked { group: group.name.clone(), from: self.me().to_owned(), question };
        let call = client.call(Method::POST, Path::encoded(ASK)).json(&asked).timeout(patience);
        call.repeat(Repeat::Unsafe).send().await?.json()
    }

    /// The nodes of a group, the primary first if it is known.
    pub(super) fn nodes<'a>(&self, group: &'a Group) -> Vec<&'a (String, Client)> {
        let primary = self.known(&group.name).and_then(|known| known.primary);
        let mut nodes: Vec<_> = group.peers.iter().collect();
        // The others in any order: one may be paused.
        nodes.sort_by_cached_key(|(name, _)| {
            (Some(name) != primary.as_ref(), rand::random::<u32>())
        });
        nodes
    }

    /// Takes what any node of a group says of it, the primary if that can be had.
    pub(super) async fn look_at(&self, group: &Group) {
        let look = async {
            for (_, client) in self.nodes(group) {
                let told = self.ask_node((group, client), Question::Table, LOOK_MAX).await;
                if let Ok(told @ Told::Table { .. }) = told {
                    return self.told(group, told);
                }
            }
            self.forget_primary(&group.name);
        };
        if tokio::time::timeout(LOOK_MAX, look).await.is_err() {
            // Another node is asked first the next time.
            self.forget_primary(&group.name);
        }
    }

    fn told(&self, group: &Group, told: Told) {
        if let Told::Table { table, at, leads, primary, progress, .. } = told {
            let table = Arc::new(*table);
            self.learn(&group.name, Known { table, at, leads, primary, progress });
        }
    }
}

impl ReplicaHandle {
    /// Asks the primary of a group, which may be this node.
    pub(crate) async fn ask_group(
        &self,
        name: &str,
        question: Question,
    ) -> Result<Answer, AskError> {
        let none = || AskError::NoGroup(name.to_owned());
        let groups = self.shared.groups.as_ref().ok_or_else(none)?;
        let group = groups.get(name).ok_or_else(none)?;
        if name == groups.me() && matches!(self.view().side, Side::Primary { .. }) {
            let from = name.to_owned();
            let told = self.answer_group(Asked { group: from.clone(), from, question }).await;
            return read(name, told).unwrap_or_else(|| Err(AskError::NoPrimary(name.to_owned())));
        }
        let mut failure = AskError::NoPrimary(name.to_owned());
        for (_, client) in groups.nodes(group) {
            let told = groups.ask_node((group, client), question.clone(), ANSWER_MAX).await;
            match told {
                Ok(told) => {
                    groups.told(group, told.clone());
                    if let Some(answer) = read(name, told) {
                        return answer;
                    }
                }
                Err(error) if error.outcome == Outcome::NotDone => {
                    let (group, cause) = (name.to_owned(), error.to_string());
                    failure = AskError::Unreachable { group, cause };
                }
                Err(error) => {
                    let (group, detail) = (name.to_owned(), error.to_string());
                    return Err(AskError::Failed { group, detail });
                }
            }
        }
        groups.forget_primary(name);
        Err(failure)
    }

    /// What every group has, at one moment. Moves to this group may have to try again.
    pub(crate) async fn survey(&self) -> Result<Vec<(String, Answer)>, AskError> {
        /// Moves change tables a few times each.
        const ROUNDS: usize = 8;
        let names = self.shared.groups.iter().flat_map(|groups| groups.all());
        let mut former: Vec<(String, Answer)> = Vec::new();
        for _ in 0..ROUNDS {
            let mut answers = Vec::new();
            for Group { name, .. } in names.clone() {
                answers.push((name.clone(), self.ask_group(name, Question::Settle).await?));
            }
            // What nobody has changed from one round to the next was so for all of them in between.
            let tables = |answers: &[(String, Answer)]| -> Vec<Table> {
                answers.iter().map(|(_, answer)| answer.table.clone()).collect()
            };
            if tables(&former) == tables(&answers) {
                return Ok(answers);
            }
            former = answers;
        }
        Err(AskError::StillMoving)
    }

    /// Answers another group, or a node of this one.
    pub(crate) async fn answer_group(&self, asked: Asked) -> Told {
        let Some(groups) = self.shared.groups.as_ref().filter(|it| it.me() == asked.group) else {
            let detail = format!(
                "node `{}` belongs to group `{}` or has no replication.groups; use the same list \
                 on every node",
                self.shared.node, self.shared.config.replication.group
            );
            return Told::Failed { detail };
        };
        if groups.get(&asked.from).is_none() {
            let detail = format!("group `{}` is not in its replication.groups", asked.from);
            return Told::Failed { detail };
        }
        let to = asked.from;
        let order = match asked.question {
            Question::Table => return self.tell(groups, None),
            Question::Settle => Order::Settle { to },
            Question::Fence { token, slots } => Order::Fence { token, to, slots },
            Question::Give { token } => Order::Give { token },
            Question::Expect { arrivals } => {
                if let Err(detail) = self.may_expect() {
                    return Told::Failed { detail };
                }
                Order::Expect(arrivals)
            }
            Question::Refuse => Order::Refuse,
            Question::Adopt { all } => Order::Adopt(all),
        };
        let until = self.shared.clock.now() + ANSWER_MAX;
        match self.order(order, until).await {
            Ok(at) => match self.confirmed_table(until).await {
                Ok(()) => self.tell(groups, Some(at)),
                Err(error) => Told::Failed { detail: error.to_string() },
            },
            Err(
                WriteError::NoPrimary
                | WriteError::NotOpen
                | WriteError::HandingOver
                | WriteError::Fenced { .. },
            ) => Told::NotPrimary { primary: self.primary_name() },
            Err(error) => Told::Failed { detail: error.to_string() },
        }
    }

    fn tell(&self, groups: &Groups, at: Option<Position>) -> Told {
        let view = self.view();
        Told::Table {
            table: Box::new(view.slots.as_deref().cloned().unwrap_or_default()),
            at: at.unwrap_or(view.visible),
            leads: matches!(view.side, Side::Primary { .. }),
            first: groups.first().to_owned(),
            primary: self.primary_name(),
            progress: groups.progress(),
        }
    }

    /// The node that this one takes for the primary of its group.
    pub(crate) fn primary_name(&self) -> Option<String> {
        match &self.view().side {
            Side::Primary { .. } => Some(self.shared.node.clone()),
            Side::Replica { primary, .. } => primary.as_deref().map(str::to_owned),
        }
    }

    /// Waits until nothing that the present view shows can be lost.
    async fn confirmed_table(&self, until: Instant) -> Result<(), ReadError> {
        let view = self.view();
        self.committed(&view, view.visible.index, until).await
    }

    /// What a group has had before it was one of several would be out of reach, and in the way of what
    /// arrives.
    fn may_expect(&self) -> Result<(), String> {
        let view = self.view();
        if view.slots.as_ref().is_some_and(|table| !table.is_new()) {
            return Ok(());
        }
        let first = std::ops::Bound::Included(replication::command::Space::User.key(b""));
        let snapshot = view.engine.snapshot().map_err(|error| error.to_string())?;
        match snapshot.records(first).next() {
            None => Ok(()),
            Some(_) => Err(
                "it still has keys from before it joined the sharded store. Save them with GET \
             /v1/snapshot?stale=true, start the group with new data directories, and write the \
             keys back through the API"
                    .to_owned(),
            ),
        }
    }

    /// Has the owner do something about slots. Returns where it stands, once a quorum has it.
    pub(super) async fn order(&self, order: Order, until: Instant) -> Result<Position, WriteError> {
        let (writer, answer) = Writer::new();
        let left = until.saturating_duration_since(self.shared.clock.now());
        let sent = self.shared.writes.send_timeout(Placing::Slots(Box::new(order), writer), left);
        sent.await.map_err(|error| match error {
            SendTimeoutError::Timeout(_) => WriteError::Overloaded,
            SendTimeoutError::Closed(_) => WriteError::Stopped,
        })?;
        let acked = timeout_at(until.into(), answer.acked).await.map(Result::ok).ok().flatten();
        let position = answer.accepted.get().map(|accepted| accepted.position);
        match (acked.transpose()?, position) {
            (Some(Acked::By(_)), Some(position)) => Ok(position),
            (Some(Acked::Refused(Refusal::QueueFull)), _) => Err(WriteError::Overloaded),
            (Some(Acked::Refused(Refusal::DiskFull)), _) => Err(WriteError::DiskFull),
            _ => Err(WriteError::Indeterminate { position, applied: false, acked: 0 }),
        }
    }
}

/// Nothing if another node has to be asked.
fn read(group: &str, told: Told) -> Option<Result<Answer, AskError>> {
    match told {
        Told::Table { table, at, first, .. } => Some(Ok(Answer { table: *table, at, first })),
        Told::NotPrimary { .. } => None,
        Told::Failed { detail } => Some(Err(AskError::Failed { group: group.to_owned(), detail })),
    }
}
