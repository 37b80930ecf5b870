//! Targets whose meaning depends on the archive.

use std::time::Duration;

use archive::Target;

use super::fixture::Fixture;
use crate::catalog::{Catalog, Depth};
use crate::restore::selection::Selection;
use crate::restore::target::{interpret, parse_target};

const NOON_MS: u64 = 1_798_632_000_000;

/// Returns one set with these positions that ends at noon.
async fn catalog_with(first: &str, last: &str) -> Catalog {
    let mut catalog = Fixture::running().await.catalog().await;
    let set = &mut catalog.sets[0];
    set.manifest.header.point.position = first.to_owned();
    set.end.position = last.to_owned();
    set.end.time_ms = NOON_MS;
    catalog
}

#[tokio::test]
async fn number_that_is_no_position_is_unix_time() {
    for (first, last) in [("", ""), ("1:0", "2:15"), ("1", "4711")] {
        let catalog = catalog_with(first, last).await;
        for text in ["1798632000", "1798632000000"] {
            assert_eq!(interpret(text, &catalog).unwrap(), Target::Time(NOON_MS), "{last}");
        }
    }
}

#[tokio::test]
async fn number_that_could_be_revision_or_time_is_rejected() {
    let restored = catalog_with("2", "1798631000000007").await;
    let error = interpret("1798632000", &restored).unwrap_err().to_string();
    assert!(error.ends_with("write position:1798632000 or @1798632000"), "{error}");
    assert_eq!(parse_target("@1798632000"), Ok(Target::Time(NOON_MS)));
    for text in ["2", "1000000002", "1798631000000005", "position:1798632000"] {
        let target = interpret(text, &restored).unwrap();
        assert_eq!(target.position(), Some(text.trim_start_matches("position:")));
    }
}

#[tokio::test(start_paused = true)]
async fn now_waits_for_running_archiver_and_fails_without_one() {
    let mut fixture = Fixture::running().await;
    let repository = fixture.repository.clone();
    let now_ms = fixture.write("not archived yet");
    let now = || Selection::of(parse_target("now").unwrap());

    let mut selection = now();
    let outcome = Box::pin(selection.resolve_at(&repository, Depth::Summary, now_ms)).await;
    assert!(outcome.err().unwrap().to_string().contains("does not reach the present"));

    let mut selection = Selection { allow_incomplete: true, ..now() };
    Box::pin(selection.resolve_at(&repository, Depth::Summary, now_ms)).await.unwrap();
    assert_eq!(selection.until, Target::Latest);

    let mut selection = now();
    let resolving = Box::pin(selection.resolve_at(&repository, Depth::Summary, now_ms));
    let archiving = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        fixture.steps(1).await;
    };
    let (catalog, ()) = tokio::join!(resolving, archiving);
    catalog.unwrap();
    assert_eq!(selection.until, Target::Time(now_ms));
}
