//! Redis streams: blocking reads on one node, and their guarantees in a group of three.

use testkit::{Link, eventually};

use crate::redis_blocking::{block, connect, wait_for_blocked};
use crate::redis_blocking_group::{set_links_of_primary, start};
use crate::redis_client::{RedisClient, RedisNode, prepare_cluster};

/// Returns the reply of a read that finds one entry, whose id has 3 characters, in the stream `s`.
fn one_entry(id: &str, value: &str) -> String {
    format!("*1 *2 $1 s *1 *2 $3 {id} *2 $1 f ${} {value}", value.len())
}

#[tokio::test]
async fn xread_waits_for_entries_after_its_first_run_and_outlasts_other_changes() {
    let node = RedisNode::start().await;
    let mut producer = node.connect().await;
    producer.expect(&[("XADD s 1 f old", "$3 1-0"), ("XREAD BLOCK 1 STREAMS s $", "$-1")]).await;
    let commands = ["XREAD BLOCK 0 STREAMS other s $ $", "XREAD COUNT 1 BLOCK 0 STREAMS s 5"];
    let [mut from_now, mut from_later] = block(&node.running, commands).await;

    producer.pipeline(&["MULTI", "XADD s 2 f gone", "XDEL s 2", "SET other text", "EXEC"]).await;
    producer.expect(&[("DEL s", ":1"), ("XADD s 3 f new", "$3 3-0")]).await;
    assert_eq!(from_now.receive().await.unwrap(), one_entry("3-0", "new"));
    wait_for_blocked(&node.running, 1).await;
    producer.pipeline(&["XADD t 6 f a", "XADD t 7 f b", "RENAME t s"]).await;
    assert_eq!(from_later.receive().await.unwrap(), one_entry("6-0", "a"));

    let [gone] = block(&node.running, ["XREAD BLOCK 0 STREAMS s $"]).await;
    drop(gone);
    wait_for_blocked(&node.running, 0).await;
    node.stop().await;
}

#[tokio::test]
async fn each_group_delivers_entry_to_its_longest_waiting_consumer_that_is_still_connected() {
    let node = RedisNode::start().await;
    let mut producer = node.connect().await;
    producer.pipeline(&["XGROUP CREATE s a $ MKSTREAM", "XGROUP CREATE s b $"]).await;
    let commands = [
        "XREADGROUP GROUP a gone BLOCK 0 STREAMS s >",
        "XREADGROUP GROUP a first BLOCK 0 STREAMS s >",
        "XREADGROUP GROUP a second BLOCK 0 STREAMS s >",
        "XREADGROUP GROUP b only BLOCK 0 NOACK STREAMS s >",
    ];
    let [gone, mut first, mut second, mut only] = block(&node.running, commands).await;
    eventually("the waiting consumers are listed", async || {
        producer.call("XINFO CONSUMERS s a").await.unwrap().starts_with("*3 ")
    })
    .await;
    let info = producer.call("INFO clients").await.unwrap();
    assert!(info.contains("total_blocking_keys:1 total_blocking_keys_on_nokey:1"), "{info}");
    drop(gone);
    wait_for_blocked(&node.running, 3).await;

    producer.expect(&[("XADD s 1 f v", "$3 1-0")]).await;
    assert_eq!(first.receive().await.unwrap(), one_entry("1-0", "v"));
    assert_eq!(only.receive().await.unwrap(), one_entry("1-0", "v"));
    producer.expect(&[("XPENDING s a", "*4 :1 $3 1-0 $3 1-0 *1 *2 $5 first $1 1")]).await;
    producer.expect(&[("XGROUP SETID s a 0", "+OK")]).await;
    assert_eq!(second.receive().await.unwrap(), one_entry("1-0", "v"));
    node.stop().await;
}

#[tokio::test]
async fn loss_of_group_ends_wait_of_its_consumers() {
    let node = RedisNode::start().await;
    let mut admin = node.connect().await;
    for (removal, error) in [
        ("XGROUP DESTROY s g", "-NOGROUP"),
        ("DEL s", "-NOGROUP"),
        ("PEXPIRE s 1", "-NOGROUP"),
        ("FLUSHALL", "-NOGROUP"),
        ("SET s text", "-WRONGTYPE"),
    ] {
        admin.expect(&[("XGROUP CREATE s g $ MKSTREAM", "+OK")]).await;
        let read = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >";
        let consumers = block(&node.running, [read, read]).await;
        admin.call(removal).await.unwrap();
        for mut consumer in consumers {
            let reply = consumer.receive().await.unwrap();
            assert!(reply.starts_with(error), "{removal}: {reply}");
        }
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_keeps_ids_deliveries_and_pending_entries() {
    let mut cluster = start().await;
    let mut client = RedisClient::of_node(&cluster, 0).await;
    client.expect(&[("XGROUP CREATE s g $ MKSTREAM", "+OK")]).await;
    let [mut reader] =
        block(cluster.nodes[2].as_ref().unwrap(), ["XREAD BLOCK 0 STREAMS s 2"]).await;
    client
        .expect(&[
            ("XADD s 1 f acked", "$3 1-0"),
            ("XADD s 2 f pending", "$3 2-0"),
            ("XREADGROUP GROUP g c COUNT 1 STREAMS s >", &one_entry("1-0", "acked")),
            ("XREADGROUP GROUP g c COUNT 1 STREAMS s >", &one_entry("2-0", "pending")),
            ("XACK s g 1", ":1"),
            ("XADD future MAXLEN 0 9000000000000 f v", "$15 9000000000000-0"),
        ])
        .await;
    set_links_of_primary(&cluster, Link::Cut);
    cluster.promote(1).await;
    cluster.ready(1).await;

    let mut client = RedisClient::of_node(&cluster, 1).await;
    client
        .expect(&[
            ("XREADGROUP GROUP g d STREAMS s >", "$-1"),
            ("XPENDING s g", "*4 :1 $3 2-0 $3 2-0 *1 *2 $1 c $1 1"),
            ("XAUTOCLAIM s g d 0 0 JUSTID", "*3 $3 0-0 *1 $3 2-0 *0"),
            ("XADD future * f v", "$15 9000000000000-1"),
            ("XADD s 3 f new", "$3 3-0"),
        ])
        .await;
    // The reader on the other replica keeps waiting, unless the failover was slow enough to stall that node.
    let mut reply = reader.receive().await.unwrap();
    if reply.starts_with("-MASTERDOWN") {
        cluster.ready(2).await;
        let mut reader = RedisClient::of_node(&cluster, 2).await;
        reply = reader.call("XREAD BLOCK 0 STREAMS s 2").await.unwrap();
    }
    assert_eq!(reply, one_entry("3-0", "new"));
    cluster.nodes[0].take().unwrap().stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_primary_shows_uncommitted_entry_to_no_reader() {
    let cluster = start().await;
    let primary = cluster.nodes[0].as_ref().unwrap();
    let mut producer = connect(primary).await;
    producer.expect(&[("XGROUP CREATE s g $ MKSTREAM", "+OK")]).await;
    let commands = ["XREAD BLOCK 0 STREAMS s $", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"];
    let waiting = block(primary, commands).await;
    set_links_of_primary(&cluster, Link::Cut);
    producer.send_bytes(b"XADD s 1 f lost\r\n").await;
    for mut client in waiting {
        let reply = client.receive().await.unwrap();
        assert!(reply.starts_with('-'), "{reply}");
    }
}

/// In a group of five, the primary and one replica are no majority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_shows_entry_to_xread_only_when_it_is_committed() {
    let mut cluster = prepare_cluster(5, "quorum").await;
    for other in 2..5 {
        cluster.dedicate_link(other, 0, Link::Open).await;
    }
    cluster.launch().await;
    cluster.promote(0).await;
    assert_eq!(cluster.put(0, "probe?ack=all", "1").await.status, 200);
    let mut producer = RedisClient::of_node(&cluster, 0).await;
    let mut reader = RedisClient::of_node(&cluster, 1).await;
    eventually("the primary creates streams", async || {
        producer.call("XGROUP CREATE s g $ MKSTREAM").await.unwrap() == "+OK"
    })
    .await;
    for other in 2..5 {
        cluster.set_dedicated_links(other, Link::Paused);
    }
    producer.send_bytes(b"XADD s 1 f v\r\n").await;
    eventually("the replica has the entry", async || reader.call("XLEN s").await.unwrap() == ":1")
        .await;
    reader.expect(&[("XREAD STREAMS s 0", "-MASTERDOWN")]).await;
}
