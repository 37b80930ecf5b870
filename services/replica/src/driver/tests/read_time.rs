//! The time of reads while a write is not visible yet.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use replication::command::Change;

use super::{Node, key};
use crate::driver::Wakeup;
use crate::write::{Action, Condition, LogRejection};

fn put_lock(expires_at_ms: u64) -> Action {
    let expires_at_ms = Some(expires_at_ms);
    let value = Bytes::new();
    Action::Apply(vec![Change::Put { key: key("lock"), value, content_type: None, expires_at_ms }])
}

impl Node {
    /// Returns a node at the time 1200. Its open turn has moved an expiry from 1100 to `expires_at_ms`.
    async fn with_renewal(expires_at_ms: u64) -> Self {
        let mut node = Self::start().await;
        node.write_if(Vec::new(), put_lock(1_100)).await;
        node.write_if(vec![(key("lock"), Condition::Exists)], put_lock(expires_at_ms)).await;
        node.driver.clock.advance(Duration::from_millis(200));
        node
    }

    fn read_time_ms(&self) -> u64 {
        self.handle.view.borrow().read_time_ms(self.driver.time.now_ms())
    }
}

#[tokio::test]
async fn key_stays_live_until_its_extension_is_visible() {
    let mut node = Node::with_renewal(9_000).await;
    assert_eq!(node.read_time_ms(), 1_099);
    node.sync().await;
    let without_extension = Arc::clone(&node.handle.view.borrow());
    node.sync().await;
    assert_eq!(node.read_time_ms(), 1_200);
    assert_eq!(without_extension.read_time_ms(1_200), 1_099);
}

#[tokio::test]
async fn unchanged_ttl_withdrawn_turn_and_stalled_disk_let_keys_expire() {
    assert_eq!(Node::with_renewal(1_100).await.read_time_ms(), 1_200);

    let mut node = Node::with_renewal(9_000).await;
    node.driver.abandon_turn(LogRejection::DiskFull);
    node.iterate(Wakeup::Event).await;
    assert_eq!(node.read_time_ms(), 1_200);

    let mut node = Node::with_renewal(9_000).await;
    node.driver.clock.advance(node.driver.config.replication.wait_timeout());
    node.iterate(Wakeup::Event).await;
    assert_eq!(node.read_time_ms(), node.driver.time.now_ms());
}

#[tokio::test]
async fn time_of_long_write_lasts_until_it_is_visible() {
    let mut node = Node::start().await;
    let _pending = node.put_long().await;
    node.driver.clock.advance(Duration::from_millis(200));
    while !node.shows("long") {
        assert_eq!(node.read_time_ms(), 1_000);
        node.sync().await;
    }
    assert_eq!(node.read_time_ms(), 1_200);
}
