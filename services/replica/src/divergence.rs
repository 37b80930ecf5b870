//! Whether this node's state is that of the others, and what becomes of it if not.
//!
//! The primary logs the digest of its state at intervals, and every node compares it with its own
//! ([`crate::store::apply`]). Where two differ, the members' digests at one index say who is wrong
//! ([`replication::comparison`]). That node serves no reads until it has the state of another member.
//! `docs/guides/replica/failover.md` describes this for operators.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::replica::{Verification, VerifiedNode};
use futures_util::future::join_all;
use replication::comparison::{Finding, Testimony, judge};
use replication::{Hash, MemberId, Position};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::chain;
use crate::config::Role;
use crate::driver::{Input, Installed, visible};
use crate::failover::promotion::Promotion;
use crate::peer::Ways;
use crate::peer::fetch::{Wanted, fetch};
use crate::peer::rpc::{Asked, Members, Question, Told};
use crate::peer::{PeerError, hash_at};
use crate::replica::ReplicaHandle;
use crate::replica::digest::adds_up;
use crate::replica::status::{from_wire, position};
use crate::store::engine::Engine;
use crate::store::engine::generations::Generations;
use crate::view::Doubt;

/// Between two looks at a doubt that is not settled.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// A state that is wrong again so soon has another cause: disk or memory. It is not copied over and over.
const REBUILD_EVERY: Duration = Duration::from_secs(600);
/// All records are read no more often than this to settle a doubt.
const COUNT_EVERY: Duration = Duration::from_secs(600);
/// How long another member may take to hand over, and a commit index to arrive.
const PATIENCE: Duration = Duration::from_secs(5);

/// This node's part when states are compared. Clones share it.
#[derive(Clone)]
pub(crate) struct Comparison {
    replica: ReplicaHandle,
    members: Members,
    promotion: Promotion,
    generations: Generations,
    ways: Ways,
    /// A member says that this node's state differs from its own.
    called: Arc<Notify>,
}

/// What was done last about a doubt.
#[derive(Default)]
struct Past {
    counted: Option<Instant>,
    rebuilt: Option<Instant>,
}

/// What the members say of one state, this node's answer apart.
struct Heard {
    own: Testimony,
    others: Vec<(MemberId, Testimony)>,
}

impl Heard {
    fn who(&self, says: impl Fn(&Testimony) -> bool) -> Vec<MemberId> {
        self.others.iter().filter(|(_, it)| says(it)).map(|(member, _)| *member).collect()
    }
}

impl Comparison {
    pub(crate) fn new(
        replica: &ReplicaHandle,
        members: Members,
        generations: Generations,
        ways: Ways,
    ) -> Self {
        let promotion = replica.shared.promotion.clone();
        let (replica, called) = (replica.clone(), Arc::default());
        Self { replica, members, promotion, generations, ways, called }
    }

    /// Answers another member.
    pub(crate) async fn answer(&self, asked: Asked) -> Told {
        let survey = &self.replica.shared.survey;
        if let Some(reply) = survey.screen(&asked).await {
            return reply;
        }
        let question = asked.question;
        let (at, count) = match question {
            Question::Digest { at, count } => (at, count),
            Question::Compare => {
                self.called.notify_one();
                return Told::Done;
            }
            _ => {
                let history = asked.sender.as_ref().and_then(|it| it.log.committed_history());
                return survey.discount_other_history(history, self.promotion.answer(asked).await);
            }
        };
        let until = self.replica.shared.clock.now() + question.patience() / 2;
        match self.own(from_wire(at), count, until).await {
            Ok((testimony, history)) => {
                let Testimony { digest, adds_up } = testimony;
                Told::Digest { digest, history, adds_up }
            }
            Err(detail) => Told::Failed { detail },
        }
    }

    /// What this node has to say of its state at `at`.
    async fn own(
        &self,
        at: Position,
        count: bool,
        until: Instant,
    ) -> Result<(Testimony, Hash), String> {
        let digest = self.replica.digest_at(at, until).await;
        let (head, digest) = digest.map_err(|error| error.to_string())?;
        let adds_up = match count {
            true => Some(self.counted().await?),
            false => None,
        };
        Ok((Testimony { digest, adds_up }, head.hash))
    }

    /// Reads everything. Records that do not add up are wrong, whatever others have. Whoever has no others
    /// goes on with what there is.
    async fn counted(&self) -> Result<bool, String> {
        let engine = Arc::clone(&self.replica.view().engine);
        let adds_up = adds_up(Arc::clone(&engine)).await.map_err(|error| chain(&error))?;
        if !adds_up && self.members.others() != 0 {
            self.doubt(engine).await;
        }
        Ok(adds_up)
    }

    /// Looks into every doubt, until told to stop.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut past = Past::default();
        loop {
            let mut urgent = self.replica.shared.urgent.clone();
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.called.notified() => (),
                doubt = urgent.wait_for(|urgent| is_open(urgent.doubt)) => if doubt.is_err() { return },
            }
            let settled = async {
                self.look_into_it(&mut past).await;
                tokio::time::sleep(LOOK_AGAIN).await;
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = settled => (),
            }
        }
    }

    async fn look_into_it(&self, past: &mut Past) {
        let now = self.replica.shared.clock.now();
        let view = self.replica.view();
        if view.doubt == Some(Doubt::Unfinished) {
            return;
        }
        let mut heard = self.hear(false).await;
        let mut finding = self.judge(&heard);
        let is_due = past.counted.is_none_or(|at| at + COUNT_EVERY <= now);
        if finding == Finding::Open && view.doubt.is_some() && is_due {
            past.counted = Some(now);
            heard = self.hear(true).await;
            finding = self.judge(&heard);
        }
        match finding {
            Finding::Open => tracing::warn!(
                "cannot determine which node has diverged: too few members responded or agree"
            ),
            Finding::Right => {
                let of = Arc::clone(&view.engine);
                self.tell(Input::Found { of, doubt: None }).await;
                // Each finds out for itself.
                for member in heard.who(|it| it.digest != heard.own.digest) {
                    let _ = self.members.ask(member, Question::Compare, PATIENCE).await;
                }
            }
            Finding::Wrong { truth } => {
                self.doubt(Arc::clone(&view.engine)).await;
                let sources = heard.who(|it| it.is_credible() && Some(it.digest) == truth);
                self.repair(&sources, past).await;
            }
        }
    }

    /// Asks all members about this node's newest state.
    async fn hear(&self, count: bool) -> Heard {
        let until = self.replica.shared.clock.now() + PATIENCE;
        let (head, digest) = self.replica.newest_digest(until).await;
        let at = position(head.position);
        let mut answers = self.members.ask_all(Question::Digest { at, count });
        let is_wrong = matches!(self.replica.view().doubt, Some(Doubt::Wrong(_)));
        let adds_up = match count && !is_wrong {
            true => self.counted().await.ok(),
            // That does not change by itself.
            false => is_wrong.then_some(false),
        };
        let mut others = Vec::new();
        while let Some((member, told)) = answers.recv().await {
            if let Told::Digest { digest, adds_up, .. } = told {
                others.push((member, Testimony { digest, adds_up }));
            }
        }
        Heard { own: Testimony { digest, adds_up }, others }
    }

    fn judge(&self, heard: &Heard) -> Finding {
        let is_member = !self.replica.shared.config.replication.follows();
        let others: Vec<_> = heard.others.iter().map(|(_, testimony)| *testimony).collect();
        judge(heard.own, is_member, &others, self.members.others() + usize::from(is_member))
    }

    /// Nobody reads this state any more: this node needs another.
    async fn doubt(&self, of: Arc<dyn Engine>) {
        if !matches!(self.replica.view().doubt, Some(Doubt::Wrong(_))) {
            let doubt = Some(Doubt::Wrong(of.applied().head.index()));
            self.tell(Input::Found { of, doubt }).await;
        }
    }

    async fn tell(&self, input: Input) {
        // Stopped: then nobody reads anything.
        let _ = self.replica.shared.inbox.send(input).await;
    }

    /// Takes the state of one of these members.
    async fn repair(&self, sources: &[MemberId], past: &mut Past) {
        let now = self.replica.shared.clock.now();
        if past.rebuilt.is_some_and(|at| now < at + REBUILD_EVERY) {
            return;
        }
        self.step_aside(sources).await;
        for source in sources {
            let name = self.members.name(*source);
            match self.rebuild(*source).await {
                Ok(()) => {
                    past.rebuilt = Some(now);
                    tracing::info!(
                        from = name,
                        "replaced the local state with a snapshot from another member"
                    );
                    return;
                }
                Err(error) => {
                    let error = chain(&error);
                    tracing::warn!(
                        from = name,
                        error,
                        "cannot fetch a snapshot to rebuild the local state"
                    );
                }
            }
        }
    }

    /// A primary has somebody else lead, where members choose who does. Else its writers wait.
    async fn step_aside(&self, successors: &[MemberId]) {
        if !self.promotion.elects() || self.replica.view().role != Role::Primary {
            return;
        }
        let until = self.replica.shared.clock.now() + PATIENCE;
        for member in successors {
            let name = self.members.name(*member);
            match self.promotion.step_aside(Some(name), until).await {
                Ok(_) => return,
                Err(error) => {
                    tracing::warn!(to = name, %error, "switchover before the rebuild failed")
                }
            }
        }
    }

    async fn rebuild(&self, source: MemberId) -> Result<(), PeerError> {
        let shared = &self.replica.shared;
        let (least, _) = shared.digests.last().ok_or(PeerError::Stopped)?;
        // What follows that state is carried out again, from the own log.
        let hold = shared.holds.hold(least.index());
        let (group, node) = (self.members.group.clone(), shared.node.clone());
        let wanted = Wanted { group, node, least };
        let url = self.members.peer_url(source);
        let installed = fetch(url, wanted, self.generations.clone(), &self.ways).await?;
        if let Err(error) = self.is_ours(&installed).await {
            let Installed { name, engine, .. } = installed;
            drop(engine);
            if let Err(error) = self.generations.remove(&name) {
                tracing::warn!(%error, "cannot remove an unused state directory; the next start removes it");
            }
            return Err(error);
        }
        let rebuilt = Input::Rebuilt { installed: Box::new(installed), hold };
        shared.inbox.send(rebuilt).await.map_err(|_| PeerError::Stopped)
    }

    /// Waits until this node has the entry that a state is of, and compares.
    async fn is_ours(&self, installed: &Installed) -> Result<(), PeerError> {
        let (shared, at) = (&self.replica.shared, installed.applied.head);
        let mut views = shared.view.clone();
        let committed = views.wait_for(|view| at.index() <= view.commit);
        let committed = timeout(PATIENCE, committed).await.map(|view| view.is_ok());
        if committed != Ok(true) {
            return Err(PeerError::Foreign);
        }
        let applied = self.replica.view().engine.applied().head;
        match hash_at(&shared.log, &shared.view, at.index(), applied).await? {
            Some(hash) if hash == at.hash => Ok(()),
            _ => Err(PeerError::Foreign),
        }
    }

    async fn other(&self, member: MemberId, question: Question, left: Duration) -> VerifiedNode {
        let answer = match self.members.ask(member, question, left).await {
            Ok(Told::Digest { digest, history, adds_up }) => {
                Ok((Testimony { digest, adds_up }, history))
            }
            Ok(Told::Failed { detail }) => Err(detail),
            Ok(_) => Err("the node sent an unexpected reply".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        verified(self.members.name(member), answer)
    }

    /// What every node says of the newest committed state. With `count`, each reads all its records.
    pub(crate) async fn verify(&self, count: bool, deadline: Option<Instant>) -> Verification {
        let view = self.replica.view();
        let at = visible(view.commit, &view.epochs);
        let question = Question::Digest { at: position(at), count };
        let until = match deadline {
            Some(_) => self.replica.until(deadline),
            None => self.replica.shared.clock.now() + question.patience(),
        };
        let own = async {
            let answer = self.own(at, count, until).await;
            verified(&self.replica.shared.node, answer)
        };
        let left = until.saturating_duration_since(self.replica.shared.clock.now());
        let others = (0..self.members.others()).map(|id| MemberId(id as u32));
        let (own, mut nodes) =
            tokio::join!(own, join_all(others.map(|member| self.other(member, question, left))));
        nodes.push(own);
        nodes.sort_by(|one, other| one.node.cmp(&other.node));
        let first = nodes[0].clone();
        let is_equal = |node: &VerifiedNode| {
            let same = node.digest == first.digest && node.history == first.history;
            same && node.digest.is_some() && node.adds_up != Some(false)
        };
        Verification { at: position(at), equal: nodes.iter().all(is_equal), nodes }
    }
}

const fn is_open(doubt: Option<Doubt>) -> bool {
    matches!(doubt, Some(Doubt::Differs(_) | Doubt::Wrong(_)))
}

fn verified(node: &str, answer: Result<(Testimony, Hash), String>) -> VerifiedNode {
    let node = node.to_owned();
    match answer {
        Ok((Testimony { digest, adds_up }, history)) => VerifiedNode {
            node,
            digest: Some(digest.to_string()),
            history: Some(history.to_string()),
            adds_up,
            problem: None,
        },
        Err(problem) => VerifiedNode { node, problem: Some(problem), ..VerifiedNode::default() },
    }
}
