//! Plants known bugs and demands that they are found: `cargo test -p replication --features mutants
//! --test simulation mutants`, or `scripts/mutants`, which prints a table.

use replication::mutants::{Mutant, plant};
use sim::mutants::{fails, seed};
use sim::planted_bugs;

use crate::cluster::Choice;
use crate::{rules, slots};

const SEEDS: u64 = 1000;

/// Three nodes whose operator names the primary.
fn named() -> Option<String> {
    seed(SEEDS, |seed| crate::run(3, Choice::Operator, seed, None).map(drop))
}

/// Three nodes that choose it.
fn chosen() -> Option<String> {
    seed(SEEDS, |seed| crate::run(3, Choice::Members, seed, None).map(drop))
}

/// Three groups that move slots.
fn moved() -> Option<String> {
    seed(SEEDS, |seed| slots::run(seed).map(drop))
}

planted_bugs! { Mutant with plant;
    m01_promise_too_early: PromiseTooEarly by chosen();
    m02_promises_twice: PromisesTwice by chosen();
    m03_minority_decides: MinorityDecides by chosen();
    m04_longer_log_wins: LongerLogWins by chosen();
    m05_old_mandates_count: OldMandatesCount by chosen();
    m06_confirms_too_early: ConfirmsTooEarly by chosen();
    m07_old_writes_count: OldWritesCount by chosen();
    m08_commit_beyond_disk: CommitBeyondDisk by chosen();
    m09_quorum_without_primary: QuorumWithoutPrimary by chosen();
    m10_commits_old_epochs: CommitsOldEpochs by fails(rules::copies_of_an_older_epochs_write_confirm_nothing);
    m11_old_copies_count: OldCopiesCount by fails(rules::copies_of_an_older_epochs_write_confirm_nothing);
    m12_epoch_goes_on: EpochGoesOn by named();
    m13_opens_early: OpensEarly by named();
    m14_hashes_ignored: HashesIgnored by chosen();
    m15_only_the_tail_is_kept: OnlyTheTailIsKept by chosen();
    m16_digest_skips_deletes: DigestSkipsDeletes by named();
    m17_bare_tokens: BareTokens by chosen();
    m18_truncates_committed: TruncatesCommitted by fails(rules::what_is_committed_is_not_dropped_for_anybody);
    m19_empty_disks_count: EmptyDisksCount by fails(rules::a_new_disk_has_no_say_in_what_was_confirmed);
    m27_half_filled_disks_count: HalfFilledDisksCount by chosen();
    m30_promises_go_with_the_disk: PromisesGoWithTheDisk by chosen();
    m28_contact_is_freshness: ContactIsFreshness by chosen();
    m25_old_answers_count: OldAnswersCount by chosen();
    m26_leads_alone: LeadsAlone by chosen();
    m29_answers_alone: AnswersAlone by chosen();
    m20_fenced_writes_go_on: FencedWritesGoOn by moved();
    m21_settling_leaves_fences: SettlingLeavesFences by moved();
    m22_fences_outlive_their_epoch: FencesOutliveTheirEpoch by moved();
    m23_claims_without_gift: ClaimsWithoutGift by moved();
    m24_gives_before_the_end: GivesBeforeTheEnd by moved();
}
