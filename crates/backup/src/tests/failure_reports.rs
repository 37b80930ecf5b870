//! The archiver tells the service about the jobs that fail while the changes continue.

use std::time::Duration;

use super::fixture::{DAY, Fixture};
use crate::format::layout;

fn reported(fixture: &Fixture) -> String {
    fixture.service.state().reported_failure.clone()
}

#[tokio::test]
async fn failing_retention_is_reported_until_retry_succeeds() {
    let mut fixture = Fixture::running().await;
    fixture.next_set().await;
    assert_eq!(reported(&fixture), "");

    let manifest = layout::manifest(1);
    let intact = fixture.storage.state().files.insert(manifest.clone(), "damaged".into());
    fixture.pass(DAY / 24);
    fixture.steps(4).await;
    assert_eq!(reported(&fixture), "cannot apply retention");

    fixture.storage.state().files.insert(manifest, intact.unwrap());
    fixture.pass(Duration::from_secs(300));
    fixture.steps(4).await;
    assert_eq!(reported(&fixture), "");
}

#[tokio::test]
async fn failing_scheduled_base_is_reported_until_one_succeeds() {
    let mut fixture = Fixture::running().await;
    fixture.service.state().are_bases_rejected = true;
    fixture.pass(DAY);
    fixture.steps(10).await;
    assert_eq!(reported(&fixture), "cannot take a base backup");

    fixture.service.state().are_bases_rejected = false;
    fixture.pass(Duration::from_secs(300));
    fixture.steps(4).await;
    assert_eq!(reported(&fixture), "");
}
