//! The replication core in either role, behind one interface.

use replication::{
    Effect, Entry, Epoch, Epochs, Head, Index, IoToken, Primary, Recovered, Replica,
};

/// The state machine of the primary or of a replica.
pub(crate) enum Core {
    Primary(Primary),
    Replica(Replica),
}

macro_rules! either {
    ($self:ident, $core:ident => $call:expr) => {
        match $self {
            Self::Primary($core) => $call,
            Self::Replica($core) => $call,
        }
    };
}

impl Core {
    pub(crate) const fn is_primary(&self) -> bool {
        matches!(self, Self::Primary(_))
    }

    pub(super) fn is_open_primary(&self) -> bool {
        matches!(self, Self::Primary(primary) if primary.is_open())
    }

    /// Returns the entries that a primary has not submitted to the WAL yet.
    pub(super) fn unlogged(&self) -> &[Entry] {
        match self {
            Self::Primary(primary) => primary.unlogged(),
            Self::Replica(_) => &[],
        }
    }

    pub(crate) const fn primary(&mut self) -> Option<&mut Primary> {
        match self {
            Self::Primary(primary) => Some(primary),
            Self::Replica(_) => None,
        }
    }

    pub(crate) const fn replica(&mut self) -> Option<&mut Replica> {
        match self {
            Self::Primary(_) => None,
            Self::Replica(replica) => Some(replica),
        }
    }

    /// Returns whether the log may lack entries that this member has acknowledged.
    pub(crate) fn is_filling(&self) -> bool {
        matches!(self, Self::Replica(replica) if replica.promise_reply().is_filling)
    }

    /// Replaces the core with the result of `change`.
    pub(super) fn change(&mut self, change: impl FnOnce(Self) -> Self) {
        let empty = Recovered {
            epoch: Epoch(0),
            head: Head::genesis(""),
            commit: Index::ZERO,
            epochs: Epochs::default(),
            is_filling: false,
        };
        let placeholder = Replica::recover(String::new(), String::new(), empty, None, Index::ZERO);
        *self = change(std::mem::replace(self, Self::Replica(placeholder)));
    }

    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        either!(self, core => core.take_effects())
    }

    pub(crate) fn persisted(&mut self, token: IoToken) {
        either!(self, core => core.persisted(token));
    }

    pub(crate) fn epoch(&self) -> Epoch {
        either!(self, core => core.epoch())
    }

    pub(crate) fn head(&self) -> Head {
        either!(self, core => core.head())
    }

    pub(crate) fn durable(&self) -> Index {
        either!(self, core => core.durable())
    }

    pub(crate) fn commit(&self) -> Index {
        either!(self, core => core.commit())
    }

    pub(crate) fn epochs(&self) -> &Epochs {
        either!(self, core => core.epochs())
    }
}
