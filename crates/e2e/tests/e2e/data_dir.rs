//! One process per data directory.

use crate::node::{Node, ok};

#[tokio::test]
async fn second_process_on_same_directory_is_rejected() {
    for service in ["coordinator", "broker", "replica"] {
        let node = Node::start(service).await;
        let before = node.log().len();
        let status = node.run_second_process().await;
        assert!(!status.success(), "{service}");
        let log = node.log()[before..].to_owned();
        let directory = node.data_dir().display().to_string();
        assert!(log.contains(&directory), "{service} does not name its directory: {log}");
        // The first process is unaffected.
        ok(node.get("/readyz")).await;
    }
}
