//! The kinds of mistakes, and the seeded choice of their order and circumstances.

use sim::Rng;

/// Number of mistakes per seed in the long form.
const SAMPLE: usize = 6;

/// An operator mistake that concerns one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    Config(ConfigMistake),
    Directory(DirectoryMistake),
    /// A second process runs under the node's name while the node keeps running.
    DuplicateName,
}

/// The node restarts with its own data directory and a wrong configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConfigMistake {
    NoConfigFile,
    /// The name of another member.
    OtherName,
    /// A member list that lacks one or both of the other members.
    OtherMembers,
    /// Another cluster token or group name.
    OtherCluster,
    /// `role = "primary"` on a replica of a static group.
    SecondPrimary,
}

/// The node restarts with its own configuration and a wrong data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DirectoryMistake {
    /// An earlier copy of its own directory.
    OldCopy,
    /// A copy of another member's directory.
    PeerCopy,
    Wiped,
    PartRemoved,
    /// The result of `restore` with a backup of the running cluster.
    Restored,
}

impl Mistake {
    /// Every mistake that is possible in a cluster.
    pub(super) fn all(elects_leader: bool) -> Vec<Self> {
        use ConfigMistake::{NoConfigFile, OtherCluster, OtherMembers, OtherName, SecondPrimary};
        use DirectoryMistake::{OldCopy, PartRemoved, PeerCopy, Restored, Wiped};
        let mut all = vec![Self::DuplicateName];
        all.extend([NoConfigFile, OtherName, OtherMembers, OtherCluster].map(Self::Config));
        all.extend([OldCopy, PeerCopy, Wiped, PartRemoved, Restored].map(Self::Directory));
        if !elects_leader {
            all.push(Self::Config(SecondPrimary));
        }
        all
    }

    pub(super) fn name(self) -> String {
        match self {
            Self::Config(mistake) => format!("{mistake:?}"),
            Self::Directory(mistake) => format!("{mistake:?}"),
            Self::DuplicateName => format!("{self:?}"),
        }
    }
}

/// The selection of mistakes for one seed.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    /// Every kind once, in random order.
    EveryKind,
    /// Independent draws, so that a kind can occur repeatedly.
    Sample,
}

/// An ordinary event that precedes a mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prelude {
    None,
    /// A random node is killed and restarted.
    Kill,
    LeaderChange,
}

/// The state of the rest of the cluster when the node comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timing {
    /// The other nodes may not have noticed that it was gone.
    Immediately,
    /// The other nodes have acknowledged writes without it.
    AfterWrites,
    /// After such writes, their leader has been killed. It restarts shortly after the node.
    WhileLeaderDown,
}

/// One mistake and its circumstances.
pub(super) struct Step {
    pub(super) prelude: Prelude,
    pub(super) mistake: Mistake,
    pub(super) on_leader: bool,
    pub(super) timing: Timing,
    /// Draws the details. Each step has its own generator, so its outcome does not affect the
    /// choices of later steps.
    pub(super) rng: Rng,
}

pub(super) fn draw(seed: u64, form: Form, kinds: &[Mistake]) -> Vec<Step> {
    let mut rng = Rng::new(seed);
    let mistakes = match form {
        Form::EveryKind => {
            let mut mistakes = kinds.to_vec();
            rng.shuffle(&mut mistakes);
            mistakes
        }
        Form::Sample => (0..SAMPLE).map(|_| kinds[rng.index(kinds.len())]).collect(),
    };
    let step = |mistake| Step {
        prelude: match rng.index(6) {
            0 => Prelude::Kill,
            1 => Prelude::LeaderChange,
            _ => Prelude::None,
        },
        mistake,
        on_leader: rng.chance(1, 2) && mistake != Mistake::Config(ConfigMistake::SecondPrimary),
        timing: match rng.index(5) {
            0 | 1 => Timing::Immediately,
            2 | 3 => Timing::AfterWrites,
            _ => Timing::WhileLeaderDown,
        },
        rng: rng.fork(),
    };
    mistakes.into_iter().map(step).collect()
}

#[test]
fn twenty_seeds_make_every_mistake_on_leader_and_follower() {
    let kinds = Mistake::all(true);
    let steps: Vec<Step> = (1..=20).flat_map(|seed| draw(seed, Form::Sample, &kinds)).collect();
    for kind in kinds {
        for on_leader in [false, true] {
            let is_drawn = |step: &Step| step.mistake == kind && step.on_leader == on_leader;
            assert!(steps.iter().any(is_drawn), "{kind:?}, on the leader: {on_leader}");
        }
    }
}
