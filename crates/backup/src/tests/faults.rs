//! Crashes of the archiver, failures of the storage and the service, and competing archivers.

use std::time::Duration;

use archive::Target;
use proptest::prelude::*;

use super::fixture::{DAY, Fixture};
use crate::format::layout;
use crate::retention::{self, Mode};
use crate::storage::memory::Fault;
use crate::{clock, lease};

const BASE_INTERVAL: Duration = Duration::from_secs(4);

/// Archives through a scheduled base. An outage ends with a crash of the archiver.
async fn archive_with_faults(fixture: &mut Fixture) {
    for _ in 0..7 {
        fixture.write("entry");
        fixture.steps(1).await;
        if fixture.storage.state().is_down {
            fixture.restart();
            fixture.storage.heal();
        }
    }
}

/// Ends the faults, and checks that the archive catches up and that retention leaves no orphan.
async fn assert_recovers(fixture: &mut Fixture) {
    fixture.storage.heal();
    fixture.service.state().next_response_percent = None;
    // The backoff starts when the archiver notices that its last base has failed.
    fixture.steps(1).await;
    // Longer than the backoff between bases.
    fixture.pass(Duration::from_secs(20));
    fixture.steps(4).await;
    assert_eq!(fixture.restore(Target::Latest).await.unwrap(), fixture.entries_until(u64::MAX));

    let later_ms = clock::now_ms() + lease::LIFETIME_MS;
    retention::prune(&fixture.repository, DAY, later_ms, Mode::Delete).await.unwrap();
    let mut needed = Vec::new();
    for set in fixture.catalog().await.sets {
        for segment in &set.manifest.header.segments {
            needed.extend(
                segment.chunks.iter().map(|chunk| layout::chunk(&segment.upload, chunk.number)),
            );
        }
    }
    needed.sort();
    needed.dedup();
    assert_eq!(fixture.storage.paths(layout::BASES), needed);
    fixture.assert_ranges_are_recoverable().await;
}

async fn assert_fault_at_any_step_leaves_no_gap(fault: Fault) {
    let mut healthy = Fixture::new(BASE_INTERVAL, DAY);
    archive_with_faults(&mut healthy).await;
    let operations = healthy.storage.state().operations;
    assert_eq!(healthy.catalog().await.sets.len(), 2);
    for operation in 0..operations {
        let mut fixture = Fixture::new(BASE_INTERVAL, DAY);
        fixture.storage.state().faults.insert(operation, fault);
        archive_with_faults(&mut fixture).await;
        assert_recovers(&mut fixture).await;
        assert_eq!(fixture.listing().await.ranges.len(), 1, "operation {operation}");
    }
}

#[tokio::test]
async fn lost_request_at_any_step_leaves_no_gap() {
    assert_fault_at_any_step_leaves_no_gap(Fault::LostRequest).await;
}

#[tokio::test]
async fn lost_response_at_any_step_leaves_no_gap() {
    assert_fault_at_any_step_leaves_no_gap(Fault::LostResponse).await;
}

#[tokio::test]
async fn crash_at_any_step_leaves_no_gap() {
    assert_fault_at_any_step_leaves_no_gap(Fault::Outage).await;
}

#[derive(Clone, Debug)]
enum Event {
    Write,
    /// Both archivers take a step at the same time.
    Race,
    StepOfFirst,
    CrashOfSecond,
    Compaction,
    /// A fault of the storage, after this many further operations.
    StorageFault(usize, Fault),
    TruncatedResponse(usize),
}

fn event() -> impl Strategy<Value = Event> {
    let fault = prop_oneof![Just(Fault::LostRequest), Just(Fault::LostResponse)];
    prop_oneof![
        6 => Just(Event::Write),
        6 => Just(Event::Race),
        2 => Just(Event::StepOfFirst),
        1 => Just(Event::CrashOfSecond),
        1 => Just(Event::Compaction),
        2 => (0..30_usize, fault).prop_map(|(delay, fault)| Event::StorageFault(delay, fault)),
        1 => (0..100_usize).prop_map(Event::TruncatedResponse),
    ]
}

async fn run_two_archivers(events: Vec<Event>) {
    // The short retention removes sets while the archivers compete.
    let mut fixture = Fixture::new(BASE_INTERVAL, 2 * BASE_INTERVAL);
    let mut second = fixture.another_archiver();
    for event in events {
        match event {
            Event::Write => fixture.service.state().write("entry"),
            Event::Race => {
                let now_ms = fixture.now_ms();
                let (first_step, second_step) =
                    tokio::join!(fixture.try_step(), second.step(now_ms));
                first_step.unwrap();
                second_step.unwrap();
            }
            Event::StepOfFirst => fixture.steps(1).await,
            Event::CrashOfSecond => second = fixture.another_archiver(),
            Event::Compaction => {
                let mut service = fixture.service.state();
                service.compacted = service.entries.len();
            }
            Event::StorageFault(delay, fault) => {
                let mut storage = fixture.storage.state();
                let operation = storage.operations + delay;
                storage.faults.insert(operation, fault);
            }
            Event::TruncatedResponse(percent) => {
                fixture.service.state().next_response_percent = Some(percent);
            }
        }
    }
    second.settle().await;
    assert_recovers(&mut fixture).await;
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn every_listed_point_is_exact_with_two_archivers_and_faults(
        events in prop::collection::vec(event(), 0..60),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(Box::pin(run_two_archivers(events)));
    }
}
