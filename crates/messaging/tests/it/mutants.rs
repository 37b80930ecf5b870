//! Mutation tests: every injected bug must be detected. Run `cargo test -p messaging --features
//! mutants --test it mutants`, or `scripts/mutants` for a table.

use messaging::mutants::{Mutant, plant};
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, TestCaseResult, TestRng, TestRunner};
use sim::mutants::fails;
use sim::planted_bugs;

use crate::{guarantees, moves, partition_model, queue_model, redrive, replay, simulation};

/// Runs a model test on a fixed set of cases, without persisting failures.
pub(crate) fn model<S: Strategy>(cases: &S, holds: impl Fn(S::Value) -> TestCaseResult) {
    let config =
        Config { cases: 512, failure_persistence: None, max_shrink_iters: 0, ..Config::default() };
    let rng = TestRng::deterministic_rng(config.rng_algorithm);
    let outcome = TestRunner::new_with_rng(config, rng).run(cases, holds);
    outcome.unwrap_or_else(|violation| panic!("{violation}"));
}

planted_bugs! { Mutant with plant;
    m01_dedup_forgotten: DedupForgotten by fails(replay::queue_state_depends_only_on_log);
    m02_room_for_one: RoomForOne by fails(queue_model::check);
    m03_taken_unconfigured: TakenUnconfigured
        by fails(queue_model::unconfigured_queue_rejects_sends);
    m04_old_settings: OldSettings by fails(guarantees::older_configuration_is_ignored);
    m05_late_ack_settles: LateAckSettles
        by fails(guarantees::ack_is_late_once_later_delivery_is_reported);
    m06_any_life_acks: AnyLifeAcks by fails(simulation::delivery_guarantees_hold_across_crashes);
    m07_first_counts_as_again: FirstCountsAsAgain
        by fails(guarantees::first_delivery_is_not_counted_as_redelivery);
    m08_neighbour_dropped: NeighbourDropped by fails(queue_model::check);
    m09_source_forgotten: SourceForgotten by fails(redrive::every_dead_letter_is_redriven_exactly_once);
    m10_delay_ignored: DelayIgnored by fails(queue_model::check);
    m11_group_passed: GroupPassed by fails(simulation::delivery_guarantees_hold_across_crashes);
    m12_free_fails: FreeFails by fails(queue_model::check);
    m13_expired_goes: ExpiredGoes by fails(queue_model::check);
    m14_holders_forgotten: HoldersForgotten
        by fails(partition_model::deposed_leader_drops_unreported_state_and_delivers_nothing);
    m15_attempts_go_back: AttemptsGoBack
        by fails(guarantees::stale_report_does_not_lower_delivery_count);
    m16_deposed_hands_out: DeposedHandsOut by fails(simulation::delivery_guarantees_hold_across_crashes);
    m17_own_kept: OwnKept by fails(simulation::delivery_guarantees_hold_across_crashes);
    m18_trims_too_much: TrimsTooMuch by fails(partition_model::check);
    m19_repeat_in_span: RepeatInSpan by fails(partition_model::check);
    m20_results_forgotten: ResultsForgotten by fails(replay::partition_state_depends_only_on_log);
    m21_producers_forgotten: ProducersForgotten by fails(replay::partition_state_depends_only_on_log);
    m22_settled_again: SettledAgain
        by fails(guarantees::new_leader_skips_messages_settled_above_floor);
    m23_seek_ignored: SeekIgnored by fails(partition_model::seek_makes_earlier_deliveries_late);
    m24_any_move_ends: AnyMoveEnds
        by fails(moves::moves_converge_without_data_loss);
}
