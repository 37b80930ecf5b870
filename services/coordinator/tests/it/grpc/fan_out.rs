//! Watchers of every API share the memory of a large value.

use api::etcd::{Int, WatchCreateRequest};
use serde_json::json;

use super::{WatchStream, connect, put, watch_all};
use crate::cluster_fixture::{Node, open};

const VALUE_BYTES: usize = 1_000_000;
/// The watchers of each API. Their copies of the value would exceed the memory budget.
const WATCHERS: i64 = 24;

#[test]
fn large_value_reaches_more_watchers_than_budget_has_copies() {
    simulator::test(async |world| {
        let mut node = Node::simulated(&world, "a");
        node.options.extensions.limits.max_buffered_bytes = 16 << 20;
        node.start().await;
        let mut grpc_streams = Vec::new();
        let mut responses = Vec::new();
        for id in 1..=WATCHERS {
            let request = WatchCreateRequest { watch_id: Int(id), ..watch_all() };
            grpc_streams.push(WatchStream::watching(&connect(&node.url("")), request).await);
            responses.push(open(node.get("/v1/watch?key=k")).await);
            let request = json!({ "create_request": { "key": "aw==" } });
            responses.push(open(node.post("/v3/watch", &request)).await);
        }

        put(&connect(&node.url("")), "k", "v".repeat(VALUE_BYTES)).await;
        for (id, stream) in (1..).zip(&mut grpc_streams) {
            let message = stream.next().await;
            assert_eq!(message.response.watch_id, Int(id));
            assert_eq!(message.events[0].kv.value.0.len(), VALUE_BYTES);
        }
        for mut response in responses {
            let mut received = 0;
            while received < VALUE_BYTES {
                received += response.chunk().await.unwrap().expect("the stream stays open").len();
            }
        }
    });
}
