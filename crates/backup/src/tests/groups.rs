//! Services with unavailable groups, and with many idle ones.

use archive::Target;
use xxhash_rust::xxh3::xxh3_64;

use super::fixture::{DAY, Fixture};
use super::model_service::PART_ENTRIES;
use crate::format::layout;
use crate::restore::selection::{Selection, describe_omitted};
use crate::retention::{self, Mode};

async fn assert_latest_is_complete(fixture: &Fixture) {
    assert!(fixture.restore(Target::Latest).await.unwrap() == fixture.entries_until(u64::MAX));
}

fn version_of(fixture: &Fixture, path: &str) -> u8 {
    fixture.storage.state().files[path][4]
}

#[tokio::test]
async fn lagging_group_is_reported_and_delays_only_scheduled_base() {
    let mut fixture = Fixture::running().await;
    let failed_ms = fixture.now_ms();
    fixture.service.state().unavailable_since_ms = Some(failed_ms);
    let written_ms = fixture.write("during");
    fixture.steps(3).await;
    fixture.next_set().await;
    let listing = fixture.listing().await;
    assert_eq!(listing.ranges[0].until.time_ms, failed_ms);
    assert_eq!(listing.ranges[0].lag.as_ref().unwrap().lag.groups[0].name, "group `down`");
    assert_eq!(fixture.metrics.lag().unwrap().count, 1);
    assert!(fixture.service.state().reported_failure.starts_with("cannot archive some groups"));
    assert_eq!(fixture.restore(Target::Time(written_ms)).await.unwrap().len(), 6);
    assert_eq!(fixture.metrics.bases.get(), 1);

    fixture.service.state().unavailable_since_ms = None;
    fixture.steps(10).await;
    assert_eq!(fixture.metrics.lag(), None);
    assert_eq!(fixture.metrics.bases.get(), 2);
}

#[tokio::test]
async fn restore_beyond_lagging_group_needs_acceptance() {
    let mut fixture = Fixture::running().await;
    let failed_ms = fixture.now_ms();
    fixture.service.state().unavailable_since_ms = Some(failed_ms);
    let written_ms = fixture.write("during");
    fixture.steps(3).await;
    let catalog = fixture.catalog().await;
    for target in [Target::Latest, Target::Time(written_ms)] {
        let selection = Selection::of(target);
        let error = selection.choose_complete(&catalog).err().unwrap().to_string();
        assert!(error.contains("group `down`") && error.contains("--allow-incomplete"), "{error}");
        assert!(
            Selection { allow_incomplete: true, ..selection }.choose_complete(&catalog).is_ok()
        );
    }
    assert!(Selection::of(Target::Time(failed_ms)).choose_complete(&catalog).is_ok());
}

#[tokio::test]
async fn base_after_gap_omits_group_whose_last_set_is_kept() {
    let mut fixture = Fixture::running().await;
    let failed_ms = fixture.write("compacted");
    fixture.service.state().unavailable_since_ms = Some(failed_ms);
    fixture.service.state().compacted = 6;
    fixture.pass(2 * DAY);
    fixture.steps(8).await;
    fixture.archive(&["during"]).await;
    assert_latest_is_complete(&fixture).await;
    retention::prune(&fixture.repository, DAY, fixture.now_ms(), Mode::Delete).await.unwrap();
    let catalog = fixture.catalog().await;
    assert!(describe_omitted(&catalog, &catalog.sets[1]).unwrap().contains("--set 1"));
    assert_eq!([1, 2].map(|set| version_of(&fixture, &layout::manifest(set))), [1, 2]);

    fixture.service.state().unavailable_since_ms = None;
    fixture.steps(12).await;
    assert_eq!(fixture.catalog().await.sets[2].end.lag, None);
    assert_latest_is_complete(&fixture).await;
}

#[tokio::test]
async fn idle_groups_take_no_space_in_batches_also_after_restart() {
    let mut fixture = Fixture::running().await;
    let positions: Vec<String> =
        (0..1000_u64).map(|group| format!(" {:x}", xxh3_64(&group.to_le_bytes()))).collect();
    fixture.service.state().idle_positions = positions.concat();
    fixture.archive(&["whole cursor", "patch"]).await;
    fixture.restart();
    fixture.archive(&["patch"]).await;
    fixture.steps(1).await;
    let catalog = fixture.catalog().await;
    let sizes = &catalog.sets[0].batch_sizes;
    assert!(matches!(sizes[..], [8000..=u64::MAX, 0..1000, 0..1000]), "{sizes:?}");
    assert!(catalog.sets[0].head.as_ref().unwrap().stored_bytes < 1000);
    let paths = [layout::batch(1, 0), layout::batch(1, 1), layout::head(1)];
    assert_eq!(paths.map(|path| version_of(&fixture, &path)), [1, 2, 2]);
    assert_latest_is_complete(&fixture).await;
    fixture.next_set().await;
    fixture.archive(&["patch to the manifest"]).await;
    assert_latest_is_complete(&fixture).await;
}

#[tokio::test]
async fn many_small_parts_share_chunk_and_large_one_stays_reusable() {
    let mut fixture = Fixture::new(DAY, DAY);
    for number in 0..300 * PART_ENTRIES {
        fixture.write(&"x".repeat(if number == 200 * PART_ENTRIES { 100_000 } else { 1 }));
    }
    fixture.steps(2).await;
    assert!(fixture.storage.paths(layout::BASES).len() < 70);
    let catalog = fixture.catalog().await;
    let mut segments = catalog.sets[0].manifest.header.segments.iter();
    assert!(segments.any(|segment| segment.reusable_part.as_deref() == Some("part-200")));
    fixture.next_set().await;
    assert_latest_is_complete(&fixture).await;
}
