//! The number of requests and listed files, and the amount that a restore replays.

use std::time::Duration;

use archive::Target;

use super::fixture::{DAY, Fixture};
use crate::catalog::{Catalog, Depth, PAGE_FILES};
use crate::commands::list::Listing;
use crate::format::layout;
use crate::retention::{self, Mode};

struct Cost {
    requests: usize,
    listed_files: usize,
}

/// Returns the cost since the last call.
fn take_cost(fixture: &Fixture) -> Cost {
    let mut storage = fixture.storage.state();
    let requests = std::mem::take(&mut storage.operations);
    Cost { requests, listed_files: std::mem::take(&mut storage.listed_files) }
}

async fn summary(fixture: &Fixture) -> Catalog {
    Catalog::load(&fixture.repository, Depth::Summary).await.unwrap()
}

async fn prune(fixture: &Fixture, keep: Duration) -> Vec<u64> {
    retention::prune(&fixture.repository, keep, fixture.now_ms(), Mode::Delete).await.unwrap().sets
}

#[tokio::test]
async fn long_set_is_listed_only_when_restore_or_retention_relies_on_it() {
    let mut fixture = Fixture::running().await;
    fixture.next_set().await;
    for _ in 0..PAGE_FILES {
        fixture.archive(&["entry"]).await;
    }
    fixture.restart();
    fixture.archive(&["entry"; 3]).await;

    take_cost(&fixture);
    let listing = serde_json::to_value(Listing::of(&summary(&fixture).await)).unwrap();
    assert!(prune(&fixture, 7 * DAY).await.is_empty());
    let Cost { requests, listed_files } = take_cost(&fixture);
    assert!(requests < 50 && listed_files < 50, "{requests} requests, {listed_files} files");
    assert_eq!(listing, serde_json::to_value(fixture.listing().await).unwrap());
    assert_eq!(fixture.restore(Target::Latest).await.unwrap(), fixture.entries_until(u64::MAX));

    fixture.storage.state().files.remove(&layout::batch(2, 7));
    assert!(fixture.restore_error(Target::Latest).await.contains("7.batch is missing"));
    assert!(prune(&fixture, Duration::from_secs(1)).await.is_empty());
}

#[tokio::test]
async fn listing_after_month_takes_few_requests_per_set() {
    const DAYS: usize = 29;
    let mut fixture = Fixture::new(DAY, 30 * DAY);
    fixture.steps(2).await;
    for _ in 0..DAYS {
        // Each base adds a part that all later ones share.
        fixture.archive(&["entry"; 4]).await;
        fixture.next_set().await;
    }
    take_cost(&fixture);
    assert_eq!(summary(&fixture).await.sets.len(), DAYS + 1);
    assert!(take_cost(&fixture).requests <= 1 + 5 * (DAYS + 1));
}

#[tokio::test]
async fn longer_interval_makes_three_requests_per_interval() {
    const INTERVAL: Duration = Duration::from_secs(30);
    let mut fixture = Fixture::running().await;
    fixture.settings.changes_interval = INTERVAL;
    fixture.restart();
    fixture.steps(2).await;
    take_cost(&fixture);
    for _ in 0..10 {
        fixture.pass(INTERVAL);
        let now_ms = fixture.write("entry");
        assert_eq!(fixture.archiver.step(now_ms).await.unwrap(), INTERVAL);
    }
    assert_eq!(take_cost(&fixture).requests, 30);
}

#[tokio::test]
async fn changes_that_outgrow_base_start_new_one_also_across_restart() {
    let mut fixture = Fixture::new(DAY, 7 * DAY);
    fixture.settings.min_change_bytes = 25_000;
    fixture.steps(2).await;
    let text = "x".repeat(1000);
    for expected_sets in [1, 2] {
        fixture.restart();
        fixture.archive(&[text.as_str(); 15]).await;
        assert_eq!(fixture.catalog().await.sets.len(), expected_sets);
    }
    assert!(fixture.catalog().await.sets[1].manifest.header.reason.contains("outgrown"));
    assert_eq!(fixture.listing().await.ranges.len(), 1);
}
