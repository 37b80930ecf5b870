//! The share of ordinary receivers in the rotation of a queue's consumers.
//!
//! A message is assigned as soon as it is stored, so a receiver would never find one while a
//! consumer has credit. After a receive has found nothing, all receivers together therefore have
//! one turn, on which a message stays ready for them.

use crate::ids::Millis;

/// The time for which an empty receive counts as waiting. A long poll checks more often than that.
const WAITING_MS: Millis = 6_000;
/// The time for which a message stays ready for the receivers.
const SET_ASIDE_MS: Millis = 250;

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Receivers {
    #[default]
    Absent,
    /// They have the position `sequence` in the rotation.
    Waiting { sequence: u64, until: Millis },
    /// One ready message is left for them.
    SetAside { until: Millis },
}

impl Receivers {
    /// Records a receive. If it has found nothing, the receivers join the rotation at `last`.
    pub(super) fn note_receive(&mut self, now: Millis, messages: usize, last: u64) {
        let until = now.saturating_add(WAITING_MS);
        *self = match *self {
            _ if messages > 0 => Self::Absent,
            Self::Waiting { sequence, .. } => Self::Waiting { sequence, until },
            Self::Absent | Self::SetAside { .. } => Self::Waiting { sequence: last, until },
        };
    }

    /// Returns true if one ready message must be left although the consumer at position `next` has
    /// credit.
    pub(super) fn claim_one(&mut self, now: Millis, next: u64) -> bool {
        *self = match *self {
            Self::Waiting { until, .. } | Self::SetAside { until } if until <= now => Self::Absent,
            Self::Waiting { sequence, .. } if sequence < next => {
                Self::SetAside { until: now.saturating_add(SET_ASIDE_MS) }
            }
            unchanged => unchanged,
        };
        self.set_aside_until().is_some()
    }

    pub(super) fn set_aside_until(self) -> Option<Millis> {
        match self {
            Self::SetAside { until } => Some(until),
            Self::Absent | Self::Waiting { .. } => None,
        }
    }
}
