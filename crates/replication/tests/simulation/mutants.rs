//! Mutation tests: every injected bug must be detected. Run `cargo test -p replication --features
//! mutants --test simulation mutants`, or `scripts/mutants` for a table.

use replication::mutants::internal::{self, InternalMutant};
use replication::mutants::{Mutant, plant};
use sim::mutants::{fails, seed};
use sim::planted_bugs;

use crate::cluster::Failover;
use crate::{rules, slots};

const SEEDS: u64 = 1000;

/// Simulates three nodes with an appointed primary.
fn manual_failover() -> Option<String> {
    seed(SEEDS, |seed| crate::run(3, Failover::Operator, seed, None).map(drop))
}

/// Simulates a node without other members, whose epochs rest on its own disk alone.
fn single_node() -> Option<String> {
    seed(SEEDS, |seed| crate::run(1, Failover::Operator, seed, None).map(drop))
}

/// Appoints a lagging member while the holders of a quorum write are down.
fn promotion_without_holders() -> Option<String> {
    seed(SEEDS, |seed| crate::run_promotion_without_holders(3, Failover::Operator, seed))
}

/// Simulates three nodes with an elected primary.
fn elections() -> Option<String> {
    seed(SEEDS, |seed| crate::run(3, Failover::Members, seed, None).map(drop))
}

/// Simulates slot migrations between three groups.
fn migrations() -> Option<String> {
    seed(SEEDS, |seed| slots::run(seed).map(drop))
}

planted_bugs! { Mutant with plant;
    m01_promise_too_early: PromiseTooEarly by elections();
    m02_promises_twice: PromisesTwice by elections();
    m03_minority_decides: MinorityDecides by elections();
    m04_longer_log_wins: LongerLogWins by elections();
    m05_old_mandates_count: OldMandatesCount by elections();
    m06_confirms_too_early: ConfirmsTooEarly by elections();
    m07_old_writes_count: OldWritesCount by elections();
    m08_commit_beyond_disk: CommitBeyondDisk by elections();
    m09_quorum_without_primary: QuorumWithoutPrimary by elections();
    m10_commits_old_epochs: CommitsOldEpochs by fails(rules::write_of_older_epoch_is_not_committed_by_counting);
    m11_old_copies_count: OldCopiesCount by fails(rules::write_of_older_epoch_is_not_committed_by_counting);
    m12_epoch_goes_on: EpochGoesOn by single_node();
    m13_opens_early: OpensEarly by single_node();
    m14_hashes_ignored: HashesIgnored by elections();
    m15_only_the_tail_is_kept: OnlyTheTailIsKept by elections();
    m16_digest_skips_deletes: DigestSkipsDeletes by manual_failover();
    m17_bare_tokens: BareTokens by elections();
    m18_truncates_committed: TruncatesCommitted by fails(rules::replica_halts_instead_of_truncating_committed_entries);
    m19_empty_disks_count: EmptyDisksCount by fails(rules::empty_disk_does_not_count_towards_majority);
    m27_half_filled_disks_count: HalfFilledDisksCount by elections();
    m30_promises_go_with_the_disk: PromisesGoWithTheDisk by elections();
    m28_contact_is_freshness: ContactIsFreshness by elections();
    m25_old_answers_count: OldAnswersCount by elections();
    m26_leads_alone: LeadsAlone by elections();
    m29_answers_alone: AnswersAlone by elections();
    m34_appoints_without_majority: AppointsWithoutMajority by promotion_without_holders();
    m20_fenced_writes_go_on: FencedWritesGoOn by migrations();
    m21_settling_leaves_fences: SettlingLeavesFences by migrations();
    m22_fences_outlive_their_epoch: FencesOutliveTheirEpoch by migrations();
    m23_claims_without_gift: ClaimsWithoutGift by migrations();
    m24_gives_before_the_end: GivesBeforeTheEnd by migrations();
}

planted_bugs! { InternalMutant with internal::plant;
    m31_learners_count: LearnersCount
        by fails(rules::learner_counts_toward_no_write_or_read_until_promoted);
    m32_second_change: SecondChange
        by fails(rules::change_waits_for_commit_of_epoch_and_of_previous_change);
    m33_changes_too_early: ChangesTooEarly
        by fails(rules::change_waits_for_commit_of_epoch_and_of_previous_change);
}
