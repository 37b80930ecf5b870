//! Checks that the tests detect each injected bug: `cargo test -p raft-node --features mutants
//! --test it mutants`. The mutants run sequentially, because the switch is process-wide.

use std::panic::catch_unwind;

use raft_node::mutants::{Mutant, plant};

use super::backfill;

/// Returns true if `test` fails with `mutant` enabled.
fn is_found(mutant: Mutant, test: fn()) -> bool {
    plant(Some(mutant));
    let outcome = catch_unwind(test);
    plant(None);
    outcome.is_err()
}

#[test]
fn mutants_are_found() {
    let early = Mutant::TicketBeforeFilled;
    let resumed = Mutant::ResumedAsWhole;
    let lagging = backfill::lagging_member_backfills_every_retained_entry;
    let interrupted = backfill::interrupted_backfill_resumes_after_restart;
    assert!(is_found(early, lagging), "{early:?} lives");
    assert!(is_found(resumed, interrupted), "{resumed:?} lives");
}
