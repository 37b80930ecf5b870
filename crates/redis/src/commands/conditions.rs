//! The options `NX`, `XX`, `GT` and `LT`, which make the update of a TTL or a score conditional.

use crate::error::Error;

/// The conditions that a request has named.
#[derive(Clone, Copy, Default)]
pub(super) struct Conditions {
    /// `NX`: there is no current value.
    pub(super) if_absent: bool,
    /// `XX`: there is a current value.
    pub(super) if_present: bool,
    /// `GT`: the new value is greater than the current one.
    pub(super) if_greater: bool,
    /// `LT`: the new value is less than the current one.
    pub(super) if_less: bool,
}

impl Conditions {
    /// Adds the condition that `option` names. Returns false if it names none.
    pub(super) fn add(&mut self, option: &str) -> bool {
        match option {
            "nx" => self.if_absent = true,
            "xx" => self.if_present = true,
            "gt" => self.if_greater = true,
            "lt" => self.if_less = true,
            _ => return false,
        }
        true
    }

    /// Returns whether the conditions exclude each other.
    pub(super) const fn are_contradictory(self) -> bool {
        let refers_to_current = self.if_present || self.if_greater || self.if_less;
        (self.if_absent && refers_to_current) || (self.if_greater && self.if_less)
    }

    pub(super) fn allow_replacing<T: PartialOrd>(self, current: T, new: T) -> bool {
        !self.if_absent && (!self.if_greater || new > current) && (!self.if_less || new < current)
    }
}

/// Returns the error for contradictory `options`.
pub(super) fn incompatible(options: &str) -> Error {
    Error::generic(format_args!("{options} options at the same time are not compatible"))
}
