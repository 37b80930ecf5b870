//! Plants known bugs and demands that a test fails: `cargo test -p messaging --features mutants
//! --test it mutants`, or `scripts/mutants`, which prints a table.

use messaging::mutants::{Mutant, plant};
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, TestCaseResult, TestRng, TestRunner};
use sim::mutants::fails;
use sim::planted_bugs;

use crate::{guarantees, moves, partition_model, queue_model, redrive, replay, simulation};

/// Runs a model on the same cases each time, and writes none of them down.
pub(crate) fn model<S: Strategy>(cases: &S, holds: impl Fn(S::Value) -> TestCaseResult) {
    let config =
        Config { cases: 512, failure_persistence: None, max_shrink_iters: 0, ..Config::default() };
    let rng = TestRng::deterministic_rng(config.rng_algorithm);
    let outcome = TestRunner::new_with_rng(config, rng).run(cases, holds);
    outcome.unwrap_or_else(|violation| panic!("{violation}"));
}

planted_bugs! { Mutant with plant;
    m01_dedup_forgotten: DedupForgotten by fails(replay::a_queue_is_a_function_of_its_log);
    m02_room_for_one: RoomForOne by fails(queue_model::check);
    m03_taken_unconfigured: TakenUnconfigured
        by fails(queue_model::nothing_is_taken_before_the_limits_are_known);
    m04_old_settings: OldSettings by fails(guarantees::older_settings_do_not_come_back);
    m05_late_ack_settles: LateAckSettles
        by fails(guarantees::an_ack_is_late_once_a_later_delivery_is_reported);
    m06_any_life_acks: AnyLifeAcks by fails(simulation::every_promise_is_kept_through_crashes);
    m07_first_counts_as_again: FirstCountsAsAgain
        by fails(guarantees::only_what_comes_again_counts_as_redelivered);
    m08_neighbour_dropped: NeighbourDropped by fails(queue_model::check);
    m09_source_forgotten: SourceForgotten by fails(redrive::every_dead_letter_comes_home_once);
    m10_delay_ignored: DelayIgnored by fails(queue_model::check);
    m11_group_passed: GroupPassed by fails(simulation::every_promise_is_kept_through_crashes);
    m12_free_fails: FreeFails by fails(queue_model::check);
    m13_expired_goes: ExpiredGoes by fails(queue_model::check);
    m14_holders_forgotten: HoldersForgotten
        by fails(partition_model::who_leads_no_more_forgets_what_it_knew_alone_and_hands_out_nothing);
    m15_attempts_go_back: AttemptsGoBack
        by fails(guarantees::a_report_that_says_less_takes_no_delivery_back);
    m16_deposed_hands_out: DeposedHandsOut by fails(simulation::every_promise_is_kept_through_crashes);
    m17_own_kept: OwnKept by fails(simulation::every_promise_is_kept_through_crashes);
    m18_trims_too_much: TrimsTooMuch by fails(partition_model::check);
    m19_repeat_in_span: RepeatInSpan by fails(partition_model::check);
    m20_results_forgotten: ResultsForgotten by fails(replay::a_partition_is_a_function_of_its_log);
    m21_producers_forgotten: ProducersForgotten by fails(replay::a_partition_is_a_function_of_its_log);
    m22_settled_again: SettledAgain
        by fails(guarantees::the_next_leader_delivers_nothing_that_is_settled_above_the_floor);
    m23_seek_ignored: SeekIgnored by fails(partition_model::a_seek_makes_old_deliveries_late);
    m24_any_move_ends: AnyMoveEnds
        by fails(moves::every_group_ends_where_it_should_and_nothing_is_lost_on_the_way);
}
