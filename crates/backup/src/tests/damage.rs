//! Missing, damaged and foreign files.

use archive::Target;
use tokio_util::sync::CancellationToken;

use super::fixture::{DAY, Fixture};
use crate::commands::verify::find_defects;
use crate::cursor_patches::CursorPatches;
use crate::format::{BatchHeader, layout};
use crate::storage::{Directory, Storage as _};

/// Returns one set with 3 batches and a head after them.
async fn small_archive(history: &str) -> Fixture {
    let mut fixture = Fixture::new(DAY, DAY);
    fixture.service.state().history = history.to_owned();
    for _ in 0..5 {
        fixture.write("initial");
    }
    fixture.steps(2).await;
    fixture.archive(&["a", "b", "c"]).await;
    fixture.steps(1).await;
    fixture
}

fn files_of_sets(fixture: &Fixture) -> Vec<String> {
    let mut paths = fixture.storage.paths("");
    paths.retain(|path| path != layout::MARKER);
    paths
}

#[tokio::test]
async fn restore_and_verify_name_each_damaged_file() {
    let fixture = small_archive("a").await;
    let intact = fixture.storage.state().files.clone();
    for path in files_of_sets(&fixture) {
        let mut damaged = intact[&path].to_vec();
        damaged[20] ^= 1;
        fixture.storage.state().files.insert(path.clone(), damaged.into());
        let error = fixture.restore_error(Target::Latest).await;
        assert!(error.contains(&format!("the file {path} is damaged")), "{error}");
        let catalog = fixture.catalog().await;
        let defects = find_defects(&fixture.repository, &catalog, &CancellationToken::new()).await;
        assert_eq!(defects.unwrap()[0].path, path);
        fixture.storage.state().files = intact.clone();
    }
}

#[tokio::test]
async fn restore_and_list_name_each_missing_chunk_and_batch() {
    let fixture = small_archive("a").await;
    let intact = fixture.storage.state().files.clone();
    for path in files_of_sets(&fixture) {
        if path == layout::manifest(1) || path == layout::head(1) {
            continue;
        }
        fixture.storage.state().files.remove(&path);
        let expected = format!("the file {path} is missing");
        assert!(fixture.restore_error(Target::Latest).await.contains(&expected), "{path}");
        assert!(fixture.restore_error(Target::Time(fixture.now_ms())).await.contains(&expected));
        assert_eq!(fixture.listing().await.defects, [expected]);
        fixture.storage.state().files = intact.clone();
    }
}

#[tokio::test]
async fn batch_of_other_cluster_archive_or_place_is_rejected() {
    let fixture = small_archive("a").await;
    let path = layout::batch(1, 1);
    let other_cluster = small_archive("b").await.storage.state().files[&path].clone();
    let other_archive = small_archive("a").await.storage.state().files[&path].clone();
    let other_place = fixture.storage.state().files[&layout::batch(1, 0)].clone();
    for (content, cause) in [
        (other_cluster, r#"belongs to the cluster "b", not to "a""#),
        (other_archive, "does not continue the file before it"),
        (other_place, "does not continue the file before it"),
    ] {
        fixture.storage.state().files.insert(path.clone(), content);
        let error = fixture.restore_error(Target::Latest).await;
        assert!(error.contains(&format!("{path} {cause}")), "{error}");
    }
}

#[tokio::test]
async fn archiver_replaces_set_with_missing_file_and_earlier_points_stay_recoverable() {
    let mut fixture = small_archive("a").await;
    let first_ms = fixture.entries_until(u64::MAX)[5].time_ms;
    let reusable_chunk = fixture.storage.paths(layout::BASES).remove(1);
    fixture.storage.state().files.remove(&layout::batch(1, 1));
    assert_eq!(fixture.restore(Target::Time(first_ms)).await.unwrap().len(), 6);

    fixture.storage.state().files.remove(&reusable_chunk);
    fixture.restart();
    fixture.steps(3).await;
    assert_eq!(fixture.service.state().reused_parts, 0);
    assert_eq!(fixture.restore(Target::Latest).await.unwrap().len(), 8);
}

#[tokio::test]
async fn running_archiver_notices_missing_file_and_takes_new_base() {
    let mut fixture = small_archive("a").await;
    fixture.storage.state().files.remove(&layout::batch(1, 1));
    fixture.pass(DAY / 24);
    fixture.steps(3).await;
    assert_eq!(fixture.restore(Target::Latest).await.unwrap().len(), 8);
    assert_eq!(fixture.metrics.gaps.get(), 1);
    assert!(fixture.listing().await.gaps[0].reason.ends_with("0000000001.batch is missing"));
}

/// Copies an archive of `tests/fixtures`, because a check writes a lease, and verifies its files.
async fn intact_copy_of(name: &str) -> Fixture {
    let path = format!("{}/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"));
    let fixture = Fixture::new(DAY, DAY);
    let directory = Directory::open(path.as_ref()).unwrap();
    let upload = layout::upload_folder(&directory.folders(layout::BASES).await.unwrap()[0]);
    for folder in [layout::SETS, &upload, &layout::changes_folder(1)] {
        for file in directory.files(folder).await.unwrap() {
            let path = format!("{folder}/{}", file.name);
            let content = directory.read(&path).await.unwrap().unwrap();
            fixture.storage.state().files.insert(path, content);
        }
    }
    let catalog = fixture.catalog().await;
    let defects = find_defects(&fixture.repository, &catalog, &CancellationToken::new()).await;
    assert_eq!(defects.unwrap(), []);
    fixture
}

#[tokio::test]
async fn archive_of_first_version_is_intact() {
    let fixture = intact_copy_of("coordinator-v1").await;
    assert_eq!(fixture.listing().await.ranges[0].until.time, "2026-12-31T00:55:07.713Z");
}

#[tokio::test]
async fn archive_of_second_version_yields_whole_cursor() {
    let fixture = intact_copy_of("broker-v2").await;
    assert_eq!(fixture.listing().await.ranges[0].until.time, "2027-01-02T18:12:23.384Z");
    let repository = &fixture.repository;
    let manifest = repository.manifest(1).await.unwrap();
    let (mut patches, base) = CursorPatches::open(repository, &manifest).unwrap();
    let batch = repository.read::<BatchHeader>(&layout::batch(1, 1)).await.unwrap();
    assert!(batch.header.patch.is_some());
    let checkpoint = patches.checkpoint(&batch).await.unwrap();
    assert!(checkpoint.cursor.len() > 4096);
    assert_ne!(checkpoint.cursor, base.cursor);
}
