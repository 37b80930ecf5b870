//! Mutation testing: verifies that the tests detect injected bugs.
//!
//! A crate lists its bugs in its own `mutants` module. Its tests name a detector for each with
//! [`planted_bugs!`](crate::planted_bugs). `scripts/mutants` runs them all and prints how each bug
//! was detected.

use std::any::type_name;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Defines one test per mutant, which fails unless its detector finds a violation.
///
/// ```text
/// sim::planted_bugs! { Mutant with plant;
///     m01_commits_old_terms: CommitsOldTerms by simulation(SEEDS);
///     m02_forgets_vote: ForgetsVote by fails(scenario::vote_is_durable);
/// }
/// ```
///
/// A detector returns a description of the violation, or `None`.
#[macro_export]
macro_rules! planted_bugs {
    ($Mutant:ident with $plant:path; $($name:ident: $mutant:ident by $finder:expr;)*) => {
        $(
            #[test]
            fn $name() {
                $crate::mutants::demand($plant, $Mutant::$mutant, || $finder);
            }
        )*
    };
}

/// Enables a mutant while `finder` runs, and prints how it was detected.
///
/// # Panics
///
/// If the mutant survives.
pub fn demand<M: Copy + Debug>(
    plant: fn(Option<M>),
    mutant: M,
    finder: impl FnOnce() -> Option<String>,
) {
    plant(Some(mutant));
    let found = violation(finder);
    plant(None);
    let report = found.unwrap_or_else(|| panic!("{mutant:?} lives"));
    println!("{mutant:?} | {report}");
}

/// Runs a detector and returns the first line of its report. A panic counts as a detection.
pub fn violation(finder: impl FnOnce() -> Option<String>) -> Option<String> {
    let text = catch_unwind(AssertUnwindSafe(finder)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| Some((*panic.downcast_ref::<&str>()?).to_owned()));
        Some(text.unwrap_or_else(|| "an assertion".to_owned()))
    })?;
    Some(text.lines().next().unwrap_or_default().to_owned())
}

/// A detector that reports the failure of `test`.
pub fn fails<F: FnOnce()>(test: F) -> Option<String> {
    let name = type_name::<F>();
    let message = violation(|| {
        test();
        None
    })?;
    Some(format!("{name}: {message}"))
}

/// A detector that reports the first seed below `seeds` with a violation.
pub fn seed(seeds: u64, run: impl Fn(u64) -> Result<(), String>) -> Option<String> {
    (0..seeds).find_map(|seed| Some(format!("seed {seed}: {}", violation(|| run(seed).err())?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undetected_mutant_fails_its_test() {
        let lives = fails(|| demand(|_| (), "bug", || fails(|| ())));
        assert!(lives.unwrap().ends_with("\"bug\" lives"));
        demand(|_| (), "bug", || fails(|| panic!("noticed")));
        assert_eq!(
            seed(9, |seed| if seed == 3 { Err("a\nb".into()) } else { Ok(()) }).unwrap(),
            "seed 3: a"
        );
    }
}
