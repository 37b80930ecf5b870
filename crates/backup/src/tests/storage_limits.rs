//! A storage that is full, or that rejects deletions.

use std::time::Duration;

use archive::Target;

use super::fixture::{DAY, Fixture};
use super::retention::four_sets;
use crate::format::layout;

async fn full_archive() -> Fixture {
    let fixture = four_sets().await;
    let used_bytes = fixture.storage.state().used_bytes();
    fixture.storage.state().capacity = Some(used_bytes);
    fixture.write("on the full disk");
    fixture
}

async fn sets(fixture: &Fixture) -> Vec<u64> {
    fixture.repository.set_numbers().await.unwrap()
}

async fn assert_has_every_write(fixture: &Fixture) {
    assert_eq!(fixture.restore(Target::Latest).await.unwrap(), fixture.entries_until(u64::MAX));
}

#[tokio::test]
async fn restart_with_shorter_period_frees_full_storage() {
    for is_log_lost in [false, true] {
        let mut fixture = full_archive().await;
        if is_log_lost {
            let mut service = fixture.service.state();
            service.compacted = service.entries.len();
        }
        fixture.settings.keep = Duration::from_secs(1);
        fixture.restart();
        fixture.steps(5).await;
        assert_has_every_write(&fixture).await;
    }
}

#[tokio::test]
async fn full_storage_is_reported_and_loses_only_expired_sets() {
    let mut fixture = full_archive().await;
    fixture.steps(3).await;
    assert_eq!(sets(&fixture).await, [1, 2, 3, 4]);
    assert_eq!(fixture.service.state().reported_failure, "cannot write to the full storage");

    fixture.pass(6 * DAY + DAY / 2);
    fixture.steps(1).await;
    assert_eq!(sets(&fixture).await, [3, 4]);
    fixture.steps(1).await;
    assert_has_every_write(&fixture).await;
}

#[tokio::test]
async fn storage_that_stays_full_keeps_newest_set() {
    let mut fixture = full_archive().await;
    fixture.storage.state().capacity = Some(0);
    fixture.pass(20 * DAY);
    fixture.steps(2).await;
    assert_eq!(sets(&fixture).await, [4]);
    fixture.assert_ranges_are_recoverable().await;
}

#[tokio::test]
async fn rejected_deletions_stop_neither_archiving_nor_rest_of_retention() {
    let cases = [(String::new(), vec![1, 2, 3, 4, 5]), (layout::manifest(1), vec![1, 4, 5])];
    for (protected, remaining) in cases {
        let mut fixture = four_sets().await;
        fixture.storage.state().protected = Some(protected);
        fixture.settings.keep = DAY / 2;
        fixture.restart();
        fixture.next_set().await;
        fixture.archive(&["later"]).await;
        assert_eq!(sets(&fixture).await, remaining);
        assert_eq!(fixture.service.state().reported_failure, "cannot apply retention");
        assert_has_every_write(&fixture).await;
        fixture.assert_ranges_are_recoverable().await;

        fixture.storage.state().protected = None;
        fixture.pass(DAY / 24);
        fixture.steps(3).await;
        assert_eq!(sets(&fixture).await, [4, 5]);
        assert_eq!(fixture.service.state().reported_failure, "");
    }
}
