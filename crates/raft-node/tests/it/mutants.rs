//! Checks that the tests detect each injected bug: `cargo test -p raft-node --features mutants
//! --test it mutants`. The mutants run sequentially, because the switch is process-wide.

use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_node::mutants::{Mutant, plant};

use super::backfill;

/// Returns true if `test` fails with `mutant` enabled.
fn is_found(mutant: Mutant, test: impl Future<Output = ()>) -> bool {
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    plant(Some(mutant));
    let outcome = catch_unwind(AssertUnwindSafe(|| runtime.block_on(test)));
    plant(None);
    outcome.is_err()
}

#[test]
fn mutants_are_found() {
    let early = Mutant::TicketBeforeFilled;
    let resumed = Mutant::ResumedAsWhole;
    assert!(is_found(early, backfill::lagging()), "{early:?} lives");
    assert!(is_found(resumed, backfill::killed()), "{resumed:?} lives");
}
