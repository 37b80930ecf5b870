//! Switches for mutation testing.
//!
//! A crate lists its injected bugs in an enum and checks `is(Mutant::…)` next to each safety rule.
//! `scripts/mutants` enables one bug at a time and requires that a test fails.
//!
//! **Invariant:** unless the calling crate has its `mutants` feature on, `is` is a constant `false`
//! and the compiler removes every injected bug.

/// Defines the switch for a mutant enum in the calling module.
///
/// `plant` selects the mutant of the current thread, so tests can run in parallel. `plant_everywhere`
/// selects one for the whole process. `is` reports whether a mutant is selected in either way.
#[macro_export]
macro_rules! switch {
    ($Mutant:ty) => {
        #[cfg(not(feature = "mutants"))]
        pub(crate) const fn is(_: $Mutant) -> bool {
            false
        }

        #[cfg(feature = "mutants")]
        thread_local! {
            static THREAD: std::cell::Cell<Option<$Mutant>> = const { std::cell::Cell::new(None) };
        }

        #[cfg(feature = "mutants")]
        static PROCESS: std::sync::OnceLock<$Mutant> = std::sync::OnceLock::new();

        /// Enables a mutant on the current thread. `None` disables it.
        #[cfg(feature = "mutants")]
        pub fn plant(mutant: Option<$Mutant>) {
            THREAD.set(mutant);
        }

        /// Enables a mutant on every thread until the process exits. Only the first call has an effect.
        #[cfg(feature = "mutants")]
        pub fn plant_everywhere(mutant: $Mutant) {
            PROCESS.get_or_init(|| mutant);
        }

        #[cfg(feature = "mutants")]
        pub(crate) fn is(mutant: $Mutant) -> bool {
            THREAD.get() == Some(mutant) || PROCESS.get() == Some(&mutant)
        }
    };
}
