//! The archiver without faults: sets, gaps, clusters and destructive operations.

use std::time::Duration;

use archive::Target;

use super::fixture::{DAY, Fixture};
use super::model_service::PART_ENTRIES;
use crate::commands::operations::{self, Filter};
use crate::restore::selection::Selection;
use crate::run::chunk_writer::CHUNK_BYTES;
use crate::run::lineage::Admission;

#[tokio::test]
async fn every_time_and_position_after_first_base_is_recoverable() {
    let mut fixture = Fixture::running().await;
    fixture.archive(&["a", "b"]).await;
    fixture.next_set().await;
    fixture.archive(&["c", "d"]).await;
    assert_eq!(fixture.catalog().await.sets.len(), 2);
    assert_eq!(fixture.listing().await.ranges.len(), 1);
    fixture.assert_ranges_are_recoverable().await;
    for position in 5..=9 {
        let restored = fixture.restore(Target::Position(position.to_string())).await.unwrap();
        assert_eq!(restored.len(), position);
    }
    assert!(fixture.restore_error(Target::Position("4".into())).await.contains("starts later"));
    assert!(fixture.restore_error(Target::Position("1:5".into())).await.contains("have the form"));
    assert!(
        fixture.restore_error(Target::Time(fixture.now_ms() + 1)).await.contains("ends earlier")
    );
}

#[tokio::test]
async fn idle_service_adds_no_files_but_advances_newest_point() {
    let mut fixture = Fixture::running().await;
    let files = fixture.storage.paths("");
    let idle_ms = fixture.now_ms() + 195_000;
    fixture.steps(200).await;
    assert_eq!(fixture.storage.paths(""), files);
    assert_eq!(fixture.restore(Target::Time(idle_ms)).await.unwrap().len(), 5);
    assert!(fixture.service.state().reported_archived_ms >= idle_ms);
    assert_eq!(
        fixture.metrics.newest_point_ms(),
        Some(fixture.catalog().await.sets[0].end.time_ms)
    );
}

#[tokio::test]
async fn changes_are_archived_while_scheduled_base_runs() {
    let mut fixture = Fixture::running().await;
    fixture.service.state().are_bases_stalled = true;
    fixture.pass(DAY);
    for written in 6..10 {
        let now_ms = fixture.write("during the base");
        fixture.archiver.step(now_ms).await.unwrap();
        assert_eq!(fixture.restore(Target::Latest).await.unwrap().len(), written);
        assert_eq!(fixture.catalog().await.sets.len(), 1);
    }
    fixture.service.state().are_bases_stalled = false;
    fixture.steps(3).await;
    assert_eq!(fixture.catalog().await.sets.len(), 2);
    assert_eq!(fixture.listing().await.ranges.len(), 1);
    fixture.assert_ranges_are_recoverable().await;
}

#[tokio::test]
async fn new_base_stores_only_new_parts_and_splits_large_ones() {
    let mut fixture = Fixture::new(DAY, 7 * DAY);
    for _ in 0..PART_ENTRIES {
        fixture.write(&"x".repeat(CHUNK_BYTES / 2));
    }
    fixture.steps(2).await;
    fixture.next_set().await;
    assert_eq!(fixture.service.state().reused_parts, 1);
    let catalog = fixture.catalog().await;
    let reusable = |set: usize| &catalog.sets[set].manifest.header.segments[1];
    assert_eq!(reusable(0).chunks.len(), 2);
    assert_eq!(reusable(1).upload, reusable(0).upload);
    assert!(fixture.restore(Target::Latest).await.unwrap() == fixture.entries_until(u64::MAX));
}

#[tokio::test]
async fn compacted_log_leaves_listed_gap_that_restore_rejects() {
    let mut fixture = Fixture::running().await;
    let lost_ms = fixture.write("lost");
    fixture.service.state().compacted = 6;
    fixture.steps(3).await;
    let listing = fixture.listing().await;
    assert_eq!(listing.ranges.len(), 2);
    assert_eq!(listing.gaps[0].reason, "the log was compacted");
    assert_eq!(fixture.metrics.gaps.get(), 1);
    let error = fixture.restore_error(Target::Time(lost_ms)).await;
    assert!(
        error.contains("has a gap from") && error.ends_with("the log was compacted"),
        "{error}"
    );
    fixture.assert_ranges_are_recoverable().await;
}

#[tokio::test]
async fn gap_arises_only_if_no_endpoint_has_changes() {
    for (compacted_on_last, gaps) in [(0, 0), (6, 1)] {
        let mut fixture = Fixture::running().await;
        fixture.write("before the restart");
        fixture.service.state().compacted = 6;
        fixture.service.state().standby_compacted = vec![6, compacted_on_last];
        fixture.steps(5).await;
        assert_eq!(fixture.listing().await.gaps.len(), gaps);
        assert_eq!(fixture.restore(Target::Latest).await.unwrap().len(), 6);
    }
}

fn replace_cluster(fixture: &Fixture, history: &str, ancestors: &[&str]) {
    let mut state = fixture.service.state();
    state.history = history.to_owned();
    state.ancestors = ancestors.iter().map(|&ancestor| ancestor.to_owned()).collect();
    state.entries.truncate(5);
}

#[tokio::test]
async fn restored_clusters_continue_archive_and_replaced_one_is_rejected() {
    let mut fixture = Fixture::running().await;
    fixture.archive(&["first"]).await;
    replace_cluster(&fixture, "b", &["a"]);
    fixture.steps(3).await;
    replace_cluster(&fixture, "c", &["a"]);
    fixture.steps(3).await;
    fixture.archive(&["third"]).await;
    assert_eq!(fixture.listing().await.ranges.len(), 3);
    assert_eq!(fixture.service.state().reused_parts, 0);

    let position = Target::Position("6".into());
    assert!(fixture.restore_error(position.clone()).await.contains("choose one with --cluster"));
    let in_cluster = |cluster: &str| Selection {
        cluster: Some(cluster.into()),
        ..Selection::of(position.clone())
    };
    assert_eq!(fixture.restore_selected(&in_cluster("a")).await.unwrap()[5].text, "first");
    assert_eq!(fixture.restore_selected(&in_cluster("c")).await.unwrap()[5].text, "third");
    let error = fixture.restore_selected(&in_cluster("z")).await.unwrap_err();
    assert!(format!("{error:#}").contains(r#"belongs to the cluster "c", not to "z""#));

    replace_cluster(&fixture, "b", &["a"]);
    assert!(fixture.try_step().await.unwrap_err().to_string().contains("has replaced"));
}

#[tokio::test]
async fn unrelated_cluster_needs_permission_and_other_service_never_writes() {
    let mut fixture = Fixture::running().await;
    let files = fixture.storage.state().files.clone();
    replace_cluster(&fixture, "z", &["y"]);
    assert!(fixture.try_step().await.unwrap_err().to_string().contains("--allow-other-cluster"));

    fixture.settings.admission = Admission::Any;
    fixture.service.state().service = "broker".to_owned();
    fixture.restart();
    assert!(fixture.try_step().await.unwrap_err().to_string().contains("one archive per service"));
    assert_eq!(fixture.storage.state().files, files);

    fixture.service.state().service = "replica".to_owned();
    fixture.restart();
    fixture.steps(3).await;
    assert_eq!(fixture.catalog().await.sets[1].history(), "z");
    replace_cluster(&fixture, "x", &[]);
    assert!(fixture.try_step().await.is_err(), "the permission is for one cluster");
}

#[tokio::test]
async fn storage_without_conditional_writes_is_rejected() {
    let mut fixture = Fixture::new(DAY, DAY);
    fixture.storage.state().ignores_conditions = true;
    assert!(fixture.try_step().await.unwrap_err().to_string().contains("If-None-Match"));
}

#[tokio::test]
async fn operations_are_listed_once_and_search_skips_other_batches() {
    let mut fixture = Fixture::running().await;
    fixture.archive(&["purge 1"]).await;
    fixture.archive(&["plain"; 20]).await;
    // The second operation is in both sets, because it happens during the base.
    fixture.service.state().are_bases_stalled = true;
    fixture.pass(DAY);
    for text in ["plain", "plain", "plain", "plain", "plain", "purge 2"] {
        let now_ms = fixture.write(text);
        fixture.archiver.step(now_ms).await.unwrap();
    }
    fixture.service.state().are_bases_stalled = false;
    fixture.steps(3).await;
    fixture.pass(Duration::from_secs(1));
    let since_ms = fixture.now_ms();
    fixture.archive(&["purge 3", "plain"]).await;

    let catalog = fixture.catalog().await;
    let all = || Filter { since: None, until: None, grep: None, limit: 100 };
    let search = async |filter: Filter| {
        let rows = operations::search(&fixture.repository, &catalog, &filter).await.unwrap().rows;
        let describe =
            |row: operations::OperationRow| format!("{}@{}", row.object, row.until.unwrap());
        rows.into_iter().map(describe).collect::<Vec<_>>().join(", ")
    };
    let reads_before = fixture.storage.state().operations;
    assert_eq!(search(all()).await, "purge 1@5, purge 2@31, purge 3@32");
    assert!(fixture.storage.state().operations - reads_before <= 4);
    assert_eq!(search(Filter { limit: 2, ..all() }).await, "purge 2@31, purge 3@32");
    assert_eq!(search(Filter { since: Some(since_ms), ..all() }).await, "purge 3@32");
    assert_eq!(search(Filter { until: Some(since_ms), ..all() }).await, "purge 1@5, purge 2@31");
    assert_eq!(search(Filter { grep: Some("e 1".into()), ..all() }).await, "purge 1@5");
}
