//! Groups that choose their primary themselves: candidates, their letters, and nodes that are cut
//! off or stand still while the others go on.

use std::collections::BTreeMap;

use replication::promotion::{Candidacy, PromiseReply, Verdict, recall};
use replication::{Epoch, MemberId};

use crate::cluster::{Bug, Cluster};
use crate::node::Core;

/// What keeps a running node from the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Trouble {
    #[default]
    None,
    /// Nothing comes through to it or from it; it goes on by itself.
    CutOff,
    /// Nor does it do anything.
    Paused,
}

/// From node to node. May be late, lost, repeated and overtaken.
#[derive(Clone, Copy, Debug)]
struct Letter {
    from: usize,
    to: usize,
    epoch: Epoch,
    says: Says,
}

#[derive(Clone, Copy, Debug)]
enum Says {
    /// Will you promise?
    Call,
    Promised(PromiseReply),
    /// No, because of this newer epoch.
    Refused(Epoch),
}

#[derive(Default)]
pub(crate) struct Ballots {
    letters: Vec<Letter>,
    /// By candidate: the epoch it wants, and the count once its own promise is durable.
    candidates: BTreeMap<usize, (Epoch, Option<Candidacy>)>,
    /// By member: to whom it promises which epoch.
    promises: BTreeMap<usize, (Epoch, usize)>,
    /// The newest epoch that refused a node.
    heard: BTreeMap<usize, Epoch>,
    /// How often somebody won.
    pub(crate) won: u32,
}

impl Ballots {
    /// The process is gone, and with it what it remembered of this.
    pub(crate) fn crashed(&mut self, node: usize) {
        self.candidates.remove(&node);
        self.promises.remove(&node);
    }
}

impl Cluster {
    /// What may happen besides in a group that chooses its primary.
    pub(crate) fn step_of_ballots(&mut self) -> bool {
        let node = self.rng.index(self.nodes.len());
        match self.rng.index(300) {
            0..40 if self.carry_letter() => (),
            40 if self.rng.chance(1, 3) => self.campaign(node),
            41..45 if !self.is_led() => self.campaign(node),
            45 => self.nodes[node].trouble = Trouble::CutOff,
            46 => self.nodes[node].trouble = Trouble::Paused,
            47..65 => self.nodes[node].trouble = Trouble::None,
            65..67 => self.hear(node),
            67 if self.rng.chance(1, 3) => self.power_cut(),
            67 => self.overthrow(node),
            299 if self.rng.chance(1, 8) => self.lose_disk(node),
            298 if self.rng.chance(1, 16) => self.forget_successor(),
            68..80 => self.start(node),
            // Each change of primary ends every connection.
            80..100 => self.connect(node),
            _ => return false,
        }
        true
    }

    /// No more faults. Somebody campaigns now and then until there is a primary.
    pub(crate) fn heal_ballots(&mut self, round: usize) {
        for node in 0..self.nodes.len() {
            self.nodes[node].trouble = Trouble::None;
            self.hear(node);
        }
        for _ in 0..self.ballots.letters.len() {
            self.carry_letter();
        }
        if !self.is_led() && round.is_multiple_of(8) {
            self.campaign(round / 8 % self.nodes.len());
        }
    }

    /// Whether somebody takes writes, and is not cut off.
    fn is_led(&self) -> bool {
        let leads = |node| self.is_primary(node) && self.nodes[node].trouble == Trouble::None;
        (0..self.nodes.len()).any(leads)
    }

    pub(crate) fn reach(&self, one: usize, other: usize) -> bool {
        [one, other].into_iter().all(|node| self.nodes[node].trouble == Trouble::None)
    }

    /// The primary is cut off while the power of the others fails, and one of them wants to take
    /// over. What it has confirmed for them has to be on their disks: by chance alone, a crash that
    /// forgets something hardly ever meets a change of primary that relies on it.
    fn overthrow(&mut self, candidate: usize) {
        let primary = self.primary;
        for node in (0..self.nodes.len()).filter(|node| *node != primary) {
            self.crash(node);
            self.start(node);
            self.nodes[node].trouble = Trouble::None;
        }
        self.nodes[primary].trouble = Trouble::CutOff;
        if candidate != primary {
            self.campaign(candidate);
        }
    }

    /// As long as a majority of the disks has everything.
    fn lose_disk(&mut self, node: usize) {
        let filling = self.nodes.iter().filter(|node| node.is_filling).count();
        if self.nodes.len() <= 2 * (filling + 1) {
            return;
        }
        self.crash(node);
        self.nodes[node].lose_disk();
        // It was the only one that knew of them.
        self.answered.clear();
        self.start(node);
    }

    /// The primary is cut off and gets a successor. Then a third member loses its disk, and the cut moves:
    /// it meets only the former primary. Chance alone hardly ever has these in a row.
    fn forget_successor(&mut self) {
        let count = self.nodes.len();
        self.calm(10);
        let [former, successor, third] = [0, 1, 2].map(|after| (self.primary + after) % count);
        self.nodes[former].trouble = Trouble::CutOff;
        self.campaign(successor);
        self.serve(8);
        self.lose_disk(third);
        self.nodes[former].trouble = Trouble::None;
        self.nodes[successor].trouble = Trouble::CutOff;
        self.serve(16);
    }

    /// Clients write and read, and nothing goes wrong that is not wrong already.
    fn serve(&mut self, rounds: usize) {
        for round in 0..rounds {
            for _ in 0..self.ballots.letters.len() {
                self.carry_letter();
            }
            self.write(round % self.nodes.len());
            self.ask(round % self.nodes.len());
            self.work();
        }
    }

    /// Whether a node knows what it has promised, if need be from those that it reaches.
    pub(crate) fn recalls(&mut self, node: usize) -> bool {
        if !self.nodes[node].has_forgotten {
            return true;
        }
        let answers = |other: &usize| {
            *other != node && self.reach(node, *other) && self.nodes[*other].core.is_some()
        };
        let others = (0..self.nodes.len()).filter(answers);
        let epochs: Vec<_> = others.map(|other| self.nodes[other].epoch_seen()).collect();
        let Some(epoch) = recall(self.nodes.len() - 1, &epochs) else { return false };
        let Some(Core::Replica(replica)) = &mut self.nodes[node].core else { return false };
        let _ = replica.promise(epoch);
        self.nodes[node].has_forgotten = false;
        self.settle(node);
        true
    }

    /// Everybody is gone at once, and comes back.
    fn power_cut(&mut self) {
        for node in 0..self.nodes.len() {
            self.crash(node);
        }
        for node in 0..self.nodes.len() {
            self.start(node);
        }
    }

    /// A primary learns of a newer epoch from whomever it meets.
    fn hear(&mut self, node: usize) {
        let other = self.rng.index(self.nodes.len());
        if !self.reach(node, other) {
            return;
        }
        let theirs = self.nodes[other].epoch_seen();
        if self.is_primary(node) && self.nodes[node].epoch_seen() < theirs {
            self.demote(node);
        }
    }

    pub(crate) fn demote(&mut self, node: usize) {
        self.settle(node);
        self.leave_all(node);
        self.nodes[node].demote(format!("r{node}"));
        self.settle(node);
    }

    fn campaign(&mut self, node: usize) {
        if self.nodes[node].core.is_none() || self.nodes[node].trouble == Trouble::Paused {
            return;
        }
        if !self.recalls(node) {
            return;
        }
        let heard = self.ballots.heard.get(&node).copied().unwrap_or_default();
        let epoch = self.nodes[node].epoch_seen().max(heard).next();
        self.ballots.candidates.insert(node, (epoch, None));
        self.promise(node, epoch, node);
    }

    /// `node` is asked by `candidate`. A primary's time ends with the promise.
    fn promise(&mut self, node: usize, epoch: Epoch, candidate: usize) {
        if self.is_primary(node) && self.nodes[node].epoch_seen() < epoch {
            self.demote(node);
        }
        let seen = self.nodes[node].epoch_seen();
        let promised = match &mut self.nodes[node].core {
            Some(Core::Replica(replica)) => replica.promise(epoch),
            Some(Core::Primary(_)) => Err(seen),
            None => return,
        };
        match promised {
            Ok(()) => {
                self.ballots.promises.insert(node, (epoch, candidate));
                self.settle(node);
            }
            Err(newer) => self.post(node, candidate, epoch, Says::Refused(newer)),
        }
    }

    /// A node's promise is durable.
    pub(crate) fn promised(&mut self, node: usize, epoch: Epoch, word: PromiseReply) {
        let Some(&(_, candidate)) =
            self.ballots.promises.get(&node).filter(|(promised, _)| *promised == epoch)
        else {
            return;
        };
        if candidate != node {
            return self.post(node, candidate, epoch, Says::Promised(word));
        }
        let others = match self.bug {
            Some(Bug::BlindPromotion) => 0,
            _ => self.nodes.len() - 1,
        };
        let candidacy = Candidacy::new(epoch, word, others);
        self.ballots.candidates.insert(node, (epoch, Some(candidacy)));
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.post(node, other, epoch, Says::Call);
        }
        self.count(node);
    }

    fn post(&mut self, from: usize, to: usize, epoch: Epoch, says: Says) {
        self.ballots.letters.push(Letter { from, to, epoch, says });
    }

    /// False if there is none.
    fn carry_letter(&mut self) -> bool {
        if self.ballots.letters.is_empty() {
            return false;
        }
        let any = self.rng.index(self.ballots.letters.len());
        let letter = self.ballots.letters[any];
        if !self.rng.chance(1, 16) {
            self.ballots.letters.swap_remove(any);
        }
        self.read_letter(letter);
        true
    }

    fn read_letter(&mut self, Letter { from, to, epoch, says }: Letter) {
        if !self.reach(from, to) || self.nodes[to].core.is_none() {
            return;
        }
        if let Says::Call = says {
            return self.promise(to, epoch, from);
        }
        let Some((_, Some(candidacy))) = self.ballots.candidates.get_mut(&to) else { return };
        if candidacy.epoch() != epoch {
            return;
        }
        let member = MemberId(from as u32);
        match says {
            Says::Promised(word) => candidacy.promised(member, word),
            Says::Refused(newer) => {
                candidacy.refused(member);
                self.ballots.heard.insert(to, newer);
            }
            Says::Call => (),
        }
        self.count(to);
    }

    fn count(&mut self, node: usize) {
        let Some((_, Some(candidacy))) = self.ballots.candidates.get(&node) else { return };
        let mandate = match candidacy.verdict() {
            Verdict::Open => return,
            Verdict::Won(mandate) => Some(mandate),
            Verdict::Lost { .. } => None,
        };
        self.ballots.candidates.remove(&node);
        let Some(mandate) = mandate else { return };
        let replicas = (0..self.nodes.len()).filter(|other| *other != node);
        let replicas: Vec<_> = replicas.map(|id| MemberId(id as u32)).collect();
        let nonce = u128::from(self.rng.next_u64());
        if self.nodes[node].promote(&mandate, replicas, nonce) {
            self.leave_all(node);
            self.ballots.won += 1;
            if self.highest < mandate.epoch() {
                (self.highest, self.primary) = (mandate.epoch(), node);
            }
            self.settle(node);
        }
    }
}
