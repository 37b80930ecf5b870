//! Invariant checks and coverage counters for simulations.

/// The result of an invariant check. The error describes the violation.
pub type Check = Result<(), String>;

/// Returns a formatted violation from the enclosing function unless the condition holds.
#[macro_export]
macro_rules! ensure {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(format!($($text)+));
        }
    };
}

/// Defines a struct of `u64` event counters, with an `add` method that sums them across runs.
#[macro_export]
macro_rules! counters {
    ($(#[$doc:meta])* $vis:vis struct $name:ident { $($field:ident),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default)]
        $vis struct $name {
            $($vis $field: u64),+
        }

        impl $name {
            $vis fn add(&mut self, other: &Self) {
                $(self.$field += other.$field;)+
            }
        }
    };
}
