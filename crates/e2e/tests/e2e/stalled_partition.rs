//! A partition whose only replica is on a stalled disk. Freezing a file system requires root.

use std::collections::BTreeSet;

use e2e::HangingDisk;
use serde_json::{Value, json};
use testkit::eventually;

use crate::node::{ok, prepared_trio, started};

#[tokio::test(flavor = "multi_thread")]
async fn keyless_publishes_avoid_partition_on_stalled_disk() {
    let nodes = prepared_trio("broker", "", "");
    let Some(disk) = HangingDisk::mount(&nodes[2].data_dir()) else { return };
    let [first, _second, stalled] = started(nodes).await;
    // Rebound so that the disk thaws first: a process that waits for it cannot be killed.
    let disk = disk;
    let put = first.put("/v1/topics/t").json(&json!({ "partitions": 3, "replicas": 1 }));
    let topic: Value = ok(put).await.json().await.unwrap();
    let groups = topic["placement"].as_array().unwrap().iter();
    let healthy = groups.filter(|group| group["replicas"][0] != stalled.name());
    let healthy: BTreeSet<_> = healthy.map(|group| group["partition"].as_u64()).collect();
    assert_eq!(healthy.len(), 2, "{topic}");

    assert!(disk.freeze());
    eventually("consecutive publishes succeed on the other partitions", async || {
        let mut used = BTreeSet::new();
        for _ in 0..6 {
            let publish = first.post("/v1/topics/t/messages").header("x-deadline-ms", "2000");
            let body: Value = publish.body("m").send().await.unwrap().json().await.unwrap();
            used.insert(body[0]["partition"].as_u64());
        }
        if used == healthy { Ok(()) } else { Err(format!("{used:?}")) }
    })
    .await;
}
