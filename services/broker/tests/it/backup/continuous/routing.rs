//! The replay of exchanges, bindings, forwarding and queue options.

use reqwest::Method;

use super::{Archive, separate_in_time};
use crate::exchanges::recovery::pipeline;
use crate::server::Broker;

#[tokio::test]
async fn replay_to_before_deletion_of_exchange_restores_routing_and_queue_options() {
    let old = Broker::start().await;
    let mut archive = Archive::start(&old).await;
    pipeline(&old).create().await;
    pipeline(&old).publish_last(&["1"]).await;
    pipeline(&old).publish_last(&["1", "2"]).await;
    let settings = pipeline(&old).settings().await;
    separate_in_time().await;
    let deletion = old.request(Method::DELETE, "/v1/exchanges/jobs").send().await.unwrap();
    assert_eq!(deletion.status(), 204);
    archive.catch_up(&old).await;
    old.stop().await;

    let [(deleted_ms, operation)] = &archive.operations()[..] else { panic!("not one operation") };
    assert_eq!(operation, "delete-exchange jobs");
    let new = archive.start_restored(Some(deleted_ms - 1)).await;
    assert_eq!(pipeline(&new).settings().await, settings);
    pipeline(&new).publish_last(&["1", "2", "3"]).await;
    new.stop().await;
}
