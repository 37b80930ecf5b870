//! Retention, leases and orphans.

use std::time::Duration;

use archive::Target;
use tokio_util::sync::CancellationToken;

use super::fixture::{DAY, Fixture};
use crate::format::layout;
use crate::retention::{self, Mode, Pruned};
use crate::storage::memory::Fault;
use crate::{clock, lease, restore};

/// Returns 4 sets, one day apart, that share their first part.
pub(super) async fn four_sets() -> Fixture {
    let mut fixture = Fixture::running().await;
    for _ in 0..3 {
        fixture.archive(&["a", "b"]).await;
        fixture.next_set().await;
    }
    fixture
}

async fn prune(fixture: &Fixture, keep: Duration) -> Pruned {
    retention::prune(&fixture.repository, keep, clock::now_ms(), Mode::Delete).await.unwrap()
}

#[tokio::test]
async fn retention_keeps_base_before_period_and_its_shared_parts() {
    let fixture = four_sets().await;
    let keep = DAY + DAY / 2;
    let files = fixture.storage.paths("");
    let planned = retention::prune(&fixture.repository, keep, clock::now_ms(), Mode::DryRun).await;
    assert_eq!(fixture.storage.paths(""), files);

    let pruned = prune(&fixture, keep).await;
    assert_eq!(pruned.sets, [1]);
    assert_eq!(pruned.files, (files.len() - fixture.storage.paths("").len()) as u64);
    assert_eq!(planned.unwrap().files, pruned.files);
    assert!(fixture.storage.paths(&layout::changes_folder(1)).is_empty());
    fixture.restore(Target::Time(fixture.now_ms() - clock::millis(keep))).await.unwrap();
    fixture.assert_ranges_are_recoverable().await;
}

#[tokio::test]
async fn newest_intact_set_is_never_removed() {
    let fixture = four_sets().await;
    fixture.storage.state().files.insert(layout::head(4), "damaged".into());
    assert_eq!(prune(&fixture, Duration::from_millis(1)).await.sets, [1, 2]);
}

#[tokio::test]
async fn running_restore_keeps_its_files_until_release_or_expiry() {
    let fixture = four_sets().await;
    let catalog = fixture.catalog().await;
    let stop = &CancellationToken::new();
    let released =
        restore::protect(&fixture.repository, &catalog.sets[0], stop).await.unwrap().unwrap();
    let crashed = restore::protect(&fixture.repository, &catalog.sets[1], stop).await.unwrap();
    // A concurrent run of retention has not seen the lease yet.
    fixture.storage.state().files.remove(&layout::manifest(1));
    let keep = Duration::from_millis(1);
    assert_eq!(prune(&fixture, keep).await.sets, [3]);
    assert_eq!(fixture.restore_set(&catalog.sets[0], &Target::Latest).await.unwrap().len(), 7);
    assert!(restore::protect(&fixture.repository, &catalog.sets[2], stop).await.is_err());

    released.release().await;
    drop(crashed);
    let later_ms = clock::now_ms() + lease::LIFETIME_MS;
    let pruned = retention::prune(&fixture.repository, keep, later_ms, Mode::Delete).await.unwrap();
    assert_eq!(pruned.sets, [2]);
    assert!(fixture.storage.paths(layout::LEASES).is_empty());
    assert_eq!(fixture.storage.paths(layout::CHANGES), [layout::head(4)]);
    fixture.assert_ranges_are_recoverable().await;
}

#[tokio::test]
async fn unknown_files_stay_and_damaged_manifest_stops_removal_of_orphans() {
    let fixture = four_sets().await;
    let foreign =
        ["notes", "sets/notes", "bases/notes/0000000000.chunk", "changes/0000000001/notes"];
    for path in foreign {
        fixture.storage.state().files.insert(path.to_owned(), "text".into());
    }
    prune(&fixture, Duration::from_millis(1)).await;
    assert!(foreign.iter().all(|path| fixture.storage.state().files.contains_key(*path)));

    fixture.storage.state().files.insert(layout::manifest(4), "damaged".into());
    let files = fixture.storage.paths("");
    assert!(retention::prune(&fixture.repository, DAY, 0, Mode::Delete).await.is_err());
    assert_eq!(fixture.storage.paths(""), files);
}

#[tokio::test]
async fn retention_that_crashes_at_any_step_leaves_valid_archive_and_finishes_later() {
    let fixture = four_sets().await;
    let keep = DAY / 2;
    let before = fixture.storage.state().files.clone();
    let first = fixture.storage.state().operations;
    prune(&fixture, keep).await;
    let steps = fixture.storage.state().operations - first;
    let after = fixture.storage.paths("");
    for step in 0..steps {
        fixture.storage.state().files = before.clone();
        let operation = fixture.storage.state().operations + step;
        fixture.storage.state().faults.insert(operation, Fault::Outage);
        assert!(
            retention::prune(&fixture.repository, keep, clock::now_ms(), Mode::Delete)
                .await
                .is_err()
        );
        fixture.storage.heal();
        fixture.assert_ranges_are_recoverable().await;
        prune(&fixture, keep).await;
        assert_eq!(fixture.storage.paths(""), after, "step {step}");
    }
}
