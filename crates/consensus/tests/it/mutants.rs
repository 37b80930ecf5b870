//! Mutation tests: every injected bug must be detected. Run
//! `cargo test -p consensus --features mutants mutants`, or `scripts/mutants` for a table.

use std::panic::{AssertUnwindSafe, catch_unwind};

use consensus::mutants::internal::{self, InternalMutant};
use consensus::mutants::{Mutant, plant};
use sim::mutants::{fails, seed, violation};
use sim::planted_bugs;

use crate::explore::{Cluster, clusters, explore, explore_unreduced, smallest};
use crate::scenario::{catch_up, process, regressions, slow_follower};
use crate::simulation;

/// Seeds per simulated mutant.
const SEEDS: u64 = 300;
/// State limit per exploration.
const STATES: usize = 30_000;

/// Runs a search for a violation, and returns a panic's message as `Err`.
fn catch_violation<T>(search: impl FnOnce() -> Option<T>) -> Option<Result<T, String>> {
    match catch_unwind(AssertUnwindSafe(search)) {
        Ok(found) => found.map(Ok),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            Some(Err(text.unwrap_or_else(|| "an assertion of the core".to_owned())))
        }
    }
}

/// Returns the first seed with a violation, and its description.
fn simulation(seeds: u64) -> Option<String> {
    seed(seeds, |seed| simulation::run(seed).map(drop))
}

/// Returns the first cluster with a violation, and its description.
fn exploration() -> Option<String> {
    clusters().into_iter().find_map(|Cluster { name, initial: state, order }| {
        let found = violation(|| explore(&state, STATES, order).violation)?;
        Some(format!("{name}: {found}"))
    })
}

planted_bugs! { Mutant with plant;
    m01_commits_old_terms: CommitsOldTerms by simulation(SEEDS);
    m02_vote_too_early: VoteTooEarly by exploration();
    m03_two_records: TwoRecords by simulation(SEEDS);
    m04_forgets_vote: ForgetsVote by exploration();
    m05_confirms_too_early: ConfirmsTooEarly by exploration();
    m06_leader_counts_early: LeaderCountsEarly by exploration();
    m07_longer_log_wins: LongerLogWins by simulation(SEEDS);
    m08_truncates_always: TruncatesAlways by simulation(SEEDS);
    m09_match_goes_back: MatchGoesBack
        by fails(regressions::late_append_reply_does_not_lower_match_index);
    m10_old_writes_count: OldWritesCount by simulation(SEEDS);
    m11_membership_late: MembershipLate by simulation(SEEDS);
    m12_membership_kept: MembershipKept by simulation(SEEDS);
    m13_new_majority_only: NewMajorityOnly by simulation(SEEDS);
    m14_second_change: SecondChange by fails(regressions::second_membership_change_waits_for_first);
    m15_half_is_majority: HalfIsMajority by simulation(SEEDS);
    m16_learners_count: LearnersCount by simulation(SEEDS);
    m17_reads_too_early: ReadsTooEarly by simulation(SEEDS);
    m18_any_round_confirms: AnyRoundConfirms by simulation(SEEDS);
    m20_suffix_kept: SuffixKept by fails(regressions::snapshot_replaces_conflicting_log);
    m21_old_snapshot_installed: OldSnapshotInstalled by simulation(SEEDS);
    m23_rejected_pre_vote_term_ignored: RefusalIgnored
        by fails(regressions::better_log_with_lower_term_wins);
    m24_probes_forever: ProbesForever by simulation(SEEDS);
    m27_votes_twice: VotesTwice by exploration();
    m28_commit_beyond_match: CommitBeyondMatch by simulation(SEEDS);
    m29_reads_unconfirmed: ReadsUnconfirmed by simulation(SEEDS);
    m30_no_check_quorum: NoCheckQuorum by fails(process::leader_without_reachable_quorum_steps_down);
    m31_reads_wait_for_removed_voter: ReadsWaitForTheGone
        by fails(regressions::reads_do_not_wait_for_removed_voter);
    m32_follows_unresponsive_leader: FollowsTheSilent
        by fails(process::late_append_from_timed_out_leader_is_not_followed);
    m33_unreachable_kept: UnreachableKept
        by fails(process::readded_member_is_reachable_again);
    m34_strangers_ignored: StrangersIgnored by simulation(SEEDS);
    m36_leaving_forgets: LeavingForgets
        by fails(regressions::rejoined_node_rejects_candidate_behind_its_discarded_log);
    m37_forgotten_ignored: ForgottenIgnored
        by fails(regressions::rejoined_node_rejects_candidate_behind_its_discarded_log);
    m35_removed_keep_quiet: RemovedKeepQuiet
        by fails(regressions::removed_leader_with_best_log_campaigns_again);
}

planted_bugs! { InternalMutant with internal::plant;
    m38_retransmits_on_silence: RetransmitsOnSilence
        by fails(slow_follower::delayed_entries_are_not_sent_again);
    m39_install_superseded: InstallSuperseded
        by fails(catch_up::follower_ignores_newer_snapshot_during_installation);
}

/// The reductions must neither hide a violation nor invent one.
#[test]
fn reduced_and_unreduced_explorations_detect_same_bugs() {
    let mut found = 0;
    let mut absent = 0;
    let mut undecided = 0;
    for mutant in WITHIN_TWO {
        plant(Some(mutant));
        for Cluster { name, initial: state, order } in smallest() {
            let unreduced = catch_violation(|| match explore_unreduced(state.clone(), STATES) {
                Some(Ok(())) => None,
                Some(Err(violation)) => Some(Some(violation)),
                None => Some(None),
            });
            let is_found = match unreduced {
                None => false,
                Some(Ok(Some(_)) | Err(_)) => true,
                // The unreduced state space is too large.
                Some(Ok(None)) => {
                    undecided += 1;
                    continue;
                }
            };
            let reduced = catch_violation(|| explore(&state, STATES, order).violation);
            assert_eq!(reduced.is_some(), is_found, "{mutant:?}, {name}");
            found += usize::from(is_found);
            absent += usize::from(!is_found);
        }
        plant(None);
    }
    println!("both explorations | {found} found, {absent} absent, {undecided} too large for one");
    assert!(found > 0 && absent > 0);
}

/// Mutants that may affect two nodes within a few timeouts.
const WITHIN_TWO: [Mutant; 12] = [
    Mutant::CommitsOldTerms,
    Mutant::VoteTooEarly,
    Mutant::TwoRecords,
    Mutant::ForgetsVote,
    Mutant::VotesTwice,
    Mutant::ConfirmsTooEarly,
    Mutant::LeaderCountsEarly,
    Mutant::LongerLogWins,
    Mutant::MatchGoesBack,
    Mutant::HalfIsMajority,
    Mutant::ReadsTooEarly,
    Mutant::ReadsUnconfirmed,
];
