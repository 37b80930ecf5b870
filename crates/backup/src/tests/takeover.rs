//! A restored copy whose archiver has the archive of the original.

use std::time::Duration;

use super::fixture::{DAY, Fixture};
use crate::format::{BatchHeader, layout};
use crate::run::lineage::Admission;
use crate::run::source::NodeStatus;

/// Returns a copy at another address of the same machine.
fn copy_of(original: &Fixture) -> Fixture {
    let mut copy = Fixture::new(DAY, 7 * DAY);
    copy.storage = original.storage.clone();
    copy.repository = original.repository.clone();
    copy.restart();
    let mut state = copy.service.state();
    state.history = "b".to_owned();
    state.ancestors = vec!["a".to_owned()];
    state.endpoint = "http://copy".to_owned();
    state.now_ms = original.now_ms();
    drop(state);
    copy
}

/// Returns a copy in another network, where it has the address of the original.
fn isolated_copy_of(original: &Fixture) -> Fixture {
    let copy = copy_of(original);
    copy.service.state().machine = "other".to_owned();
    copy.service.state().endpoint = "http://original".to_owned();
    copy
}

fn serve_original_address(copy: &Fixture, cluster_id: &str) {
    let endpoint = "http://original".to_owned();
    let node = NodeStatus { endpoint, cluster_id: cluster_id.to_owned(), is_ready: true };
    copy.service.state().other_nodes = vec![node];
}

async fn owner(fixture: &Fixture) -> String {
    fixture.catalog().await.sets.last().unwrap().history().to_owned()
}

async fn assert_continues_after(copy: &mut Fixture, seconds: usize) {
    copy.steps(seconds).await;
    assert_eq!(owner(copy).await, "a");
    copy.steps(4).await;
    assert_eq!(owner(copy).await, "b");
}

#[tokio::test]
async fn copy_is_rejected_while_original_runs_without_archiver_unless_allowed() {
    let mut copy = copy_of(&Fixture::running().await);
    serve_original_address(&copy, "a");
    let files = copy.storage.state().files.clone();
    copy.pass(DAY);
    assert!(copy.try_step().await.unwrap_err().to_string().contains("http://original is ready"));
    assert_eq!(copy.storage.state().files, files);

    copy.settings.admission = Admission::Any;
    copy.restart();
    assert_continues_after(&mut copy, 0).await;
}

#[tokio::test]
async fn isolated_copy_with_fast_clock_is_rejected_after_idle_archiver_restarts() {
    let mut original = Fixture::running().await;
    let mut copy = isolated_copy_of(&original);
    copy.pass(Duration::from_secs(300));
    copy.steps(45).await;
    original.restart();
    original.steps(1).await;
    assert!(copy.try_step().await.unwrap_err().to_string().contains("its archive advances"));
    original.archive(&["later"]).await;
    assert_eq!(owner(&original).await, "a");
}

#[tokio::test]
async fn restored_cluster_continues_archive_of_stopped_one() {
    let mut on_same_machine = copy_of(&Fixture::running().await);
    serve_original_address(&on_same_machine, "unrelated");
    assert_continues_after(&mut on_same_machine, 15).await;

    let mut elsewhere = isolated_copy_of(&Fixture::running().await);
    assert_continues_after(&mut elsewhere, 60).await;

    let mut much_later = isolated_copy_of(&Fixture::running().await);
    much_later.pass(DAY / 24);
    assert_continues_after(&mut much_later, 0).await;
}

#[tokio::test]
async fn head_without_writer_is_watched_before_archive_continues() {
    let mut copy = copy_of(&Fixture::running().await);
    let head = copy.repository.read::<BatchHeader>(&layout::head(1)).await.unwrap();
    let body = head.body().unwrap();
    let header = BatchHeader { writer: None, totals: None, ..head.header };
    copy.storage.state().files.insert(layout::head(1), header.encode(&body).content);
    assert_continues_after(&mut copy, 15).await;
}

#[tokio::test]
async fn copy_deletes_nothing_from_full_archive() {
    let mut original = Fixture::running().await;
    original.next_set().await;
    let mut copy = copy_of(&original);
    serve_original_address(&copy, "a");
    copy.settings.keep = Duration::from_secs(1);
    copy.restart();
    copy.storage.state().capacity = Some(0);
    let files = copy.storage.paths("");
    copy.steps(5).await;
    assert_eq!(copy.storage.paths(""), files);
}
