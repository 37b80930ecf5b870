//! A group without a primary: who notices, and who becomes it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use replication::Epoch;
use tokio_util::sync::CancellationToken;

use super::{Promotion, PromotionError, Standing};
use crate::driver::RoleChange;
use crate::peer::rpc::{Question, Told};
use crate::view::Side;

/// How long a node that led leaves others alone before it tries again.
const RESUME_AFTER: Duration = Duration::from_millis(700);
/// Once a majority has answered, the others have so long.
const STRAGGLERS: Duration = Duration::from_millis(100);

/// What the others say about this node's becoming the primary.
#[derive(Debug)]
pub(crate) enum Prospect {
    /// There is a primary, for a majority at least, or one is about to begin.
    Led,
    /// There is none, and nobody has more than this node.
    Open,
    /// This member has more.
    Behind(String),
    /// Too few answer.
    Unknown(PromotionError),
}

impl Promotion {
    /// Looks whether this node should become the primary. Whoever is paused does not hold it up.
    pub(crate) async fn prospect(&self) -> Prospect {
        if self.running.has_precedence(self.clock.now()) {
            return Prospect::Led;
        }
        let epoch = self.view.borrow().epoch;
        let mut standings = self.look_for(STRAGGLERS).await;
        if self.needs_stragglers(&standings) {
            standings = self.look().await;
        }
        // Whoever was promised a newer epoch meanwhile is about to lead in it.
        if self.is_led(&standings) || self.view.borrow().epoch != epoch {
            return Prospect::Led;
        }
        match self.may_win(&standings) {
            Ok(()) => self.recall().await.map_or_else(Prospect::Unknown, |()| Prospect::Open),
            Err(PromotionError::Behind { member, .. }) => Prospect::Behind(member),
            Err(why) => Prospect::Unknown(why),
        }
    }

    /// Whether a majority has answered and is not enough, as in a new group.
    fn needs_stragglers(&self, standings: &[Standing]) -> bool {
        let others = self.members.others();
        (others.div_ceil(2)..others).contains(&standings.len())
            && !self.is_led(standings)
            && matches!(self.may_win(standings), Err(PromotionError::NoMajority { .. }))
    }

    /// Whether the group has a primary, or is getting one. It may be one that this node alone does not reach.
    fn is_led(&self, standings: &[Standing]) -> bool {
        let follow = standings.iter().filter(|standing| standing.follows).count();
        let majority = self.members.others().div_ceil(2) + 1;
        standings.iter().any(|standing| standing.leads || standing.runs) || majority <= follow + 1
    }

    /// Makes this node the primary of a group that has none.
    pub(crate) async fn succeed(&self, until: Instant) -> Result<Epoch, PromotionError> {
        let _turn = self.turn.lock().await;
        self.recall().await?;
        match self.leads() {
            Some(epoch) => Ok(epoch),
            None => self.run(Epoch::default(), until).await,
        }
    }

    /// Sees to it that the group has a primary again when this node was the last: it restarted, or
    /// a promotion that ended its time came to nothing. The same for a node that `offers` itself.
    ///
    /// Whoever has more than this node is asked to lead instead: the log reaches replicas while it
    /// is still on its way to the primary's own disk.
    pub(crate) async fn resume(self, offers: bool, stop: CancellationToken) {
        let (mut responsible, mut missed) = (offers, true);
        loop {
            let pause = RESUME_AFTER.mul_f64(rand::random_range(0.5..1.0));
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(pause) => (),
            }
            let view = Arc::clone(&self.view.borrow());
            let missing = match &view.side {
                Side::Primary { replicas, .. } => {
                    responsible = true;
                    if replicas.iter().any(|(_, progress)| !progress.connected) {
                        self.ask_whether_it_is_over().await;
                    }
                    false
                }
                Side::Replica { connected: true, .. } => {
                    responsible = false;
                    false
                }
                Side::Replica { .. } => responsible,
            };
            // Not at once: whoever ended this node's time is about to begin its own.
            if missing && missed {
                self.find_primary().await;
            }
            missed = missing;
        }
    }

    /// A primary without its replicas may have a successor that has no reason to call.
    pub(crate) async fn ask_whether_it_is_over(&self) {
        let mut answers = self.members.ask_all(Question::Standing);
        while let Some((_, told)) = answers.recv().await {
            if let Told::Standing { epoch, .. } = told {
                // Stopped: then it is over anyway.
                let _ = self.change(RoleChange::Observe(Epoch(epoch))).await;
            }
        }
    }

    /// Promotes whoever has most, unless there is a primary.
    pub(crate) async fn find_primary(&self) {
        /// How long one attempt may take.
        const ATTEMPT: Duration = Duration::from_secs(5);
        let prospect = self.prospect().await;
        let until = self.clock.now() + ATTEMPT;
        let promoted = match prospect {
            // The connection to it is on its way.
            Prospect::Led => return,
            // Not `promote`, which would take over from one that was faster.
            Prospect::Open => self.succeed(until).await.map(|_| ()),
            Prospect::Behind(member) => self.step_aside(Some(&member), until).await.map(|_| ()),
            Prospect::Unknown(why) => Err(why),
        };
        if let Err(error) = promoted {
            tracing::info!(%error, "group has no primary and the election did not succeed");
        }
    }
}
