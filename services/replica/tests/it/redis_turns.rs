//! Writes of many clients that the primary evaluates in one turn.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::Value;

use crate::redis_client::{RedisClient, RedisNode};
use crate::streams::events;
use crate::support::{http, send};

const CLIENTS: usize = 16;
const ROUNDS: usize = 10;

async fn connect_all(node: &RedisNode) -> Vec<RedisClient> {
    join_all((0..CLIENTS).map(|_| node.connect())).await
}

/// Sends one command per client before it reads any reply, so that the commands arrive together.
async fn call_all(clients: &mut [RedisClient], command: impl Fn(usize) -> String) -> Vec<String> {
    for (number, client) in clients.iter_mut().enumerate() {
        client.send_bytes(format!("{}\r\n", command(number)).as_bytes()).await;
    }
    join_all(clients.iter_mut().map(async |client| client.receive().await.unwrap())).await
}

/// Returns the changes of each event of the feed, up to a put of the key `end`, which it adds.
async fn read_feed(node: &RedisNode) -> Vec<(String, Vec<Value>)> {
    let url = &node.running.url;
    send(http().put(format!("{url}/v1/kv/end")).body("x")).await;
    let mut feed: Vec<(String, Vec<Value>)> = Vec::new();
    loop {
        let from = feed.last().map_or("0:0", |(id, _)| id);
        for (id, event) in events(&format!("{url}/v1/changes?from={from}"), None, 1).await {
            let changes = event["changes"].as_array().unwrap().clone();
            if changes[0]["key"] == "end" {
                return feed;
            }
            feed.push((id, changes));
        }
    }
}

#[tokio::test]
async fn clients_share_entries_and_feed_shows_every_value_under_its_own_version() {
    let node = RedisNode::start().await;
    let mut clients = connect_all(&node).await;
    for round in 0..ROUNDS {
        let command = |number| match number % 4 {
            0 => "INCR counter".to_owned(),
            _ => format!("SET key/{number} {round}"),
        };
        call_all(&mut clients, command).await;
    }

    let feed = read_feed(&node).await;
    assert!(feed.len() < CLIENTS * ROUNDS, "no entry was shared");
    let values = |key: &str| -> Vec<usize> {
        let mut values = Vec::new();
        for (id, changes) in &feed {
            let mut of_key = changes.iter().filter(|change| change["key"] == key);
            if let Some(change) = of_key.next() {
                values.push(change["value"].as_str().unwrap().parse().unwrap());
            }
            assert_eq!(of_key.next(), None, "{key} has two values at {id}");
        }
        values
    };
    assert_eq!(values("counter"), Vec::from_iter(1..=CLIENTS / 4 * ROUNDS));
    for number in (0..CLIENTS).filter(|number| number % 4 != 0) {
        assert_eq!(values(&format!("key/{number}")), Vec::from_iter(0..ROUNDS));
    }
    node.stop().await;
}

#[tokio::test]
async fn rest_writes_among_redis_writes_keep_an_event_and_a_version_each() {
    let node = RedisNode::start().await;
    let mut clients = connect_all(&node).await;
    let rest = http();
    let mut versions = BTreeSet::new();
    for round in 0..ROUNDS {
        let put =
            |number| send(rest.put(format!("{}/v1/kv/rest/{number}", node.running.url)).body("x"));
        let sets = call_all(&mut clients, |number| format!("SET key/{number} {round}"));
        let (responses, _) = tokio::join!(join_all([0, 0, 1, 2].map(put)), sets);
        for response in responses {
            assert!(versions.insert(response.header("x-session").to_owned()));
        }
    }

    let mut ids = BTreeSet::new();
    for (id, changes) in read_feed(&node).await {
        if changes.iter().any(|change| change["key"].as_str().unwrap().starts_with("rest/")) {
            assert_eq!(changes.len(), 1, "{changes:?}");
            ids.insert(id);
        }
    }
    assert_eq!(ids, versions);
    node.stop().await;
}

#[tokio::test]
async fn failed_script_discards_only_its_own_changes() {
    let node = RedisNode::start().await;
    let mut clients = connect_all(&node).await;
    let script = "redis.call('set',KEYS[1],'x') redis.call('set',string.rep('k',70000),'x')";
    let command = |number| match number % 2 {
        0 => format!("SET key/{number} x"),
        _ => format!("EVAL \"{script}\" 1 key/{number}"),
    };
    let replies = call_all(&mut clients, command).await;
    let exists = call_all(&mut clients, |number| format!("EXISTS key/{number}")).await;
    for (number, (reply, exists)) in replies.iter().zip(&exists).enumerate() {
        if number % 2 == 0 {
            assert_eq!((reply.as_str(), exists.as_str()), ("+OK", ":1"));
        } else {
            assert!(reply.starts_with("-ERR"), "{reply}");
            assert_eq!(exists, ":0");
        }
    }
    node.stop().await;
}

#[tokio::test]
async fn transaction_sees_write_of_watched_key_in_its_own_turn() {
    let node = RedisNode::start().await;
    let mut clients = connect_all(&node).await;
    clients[0].expect(&[("SET owner none", "+OK")]).await;
    for _ in 0..ROUNDS {
        call_all(&mut clients, |_| "WATCH owner".to_owned()).await;
        call_all(&mut clients, |_| "MULTI".to_owned()).await;
        call_all(&mut clients, |number| format!("SET owner {number}")).await;
        let replies = call_all(&mut clients, |_| "EXEC".to_owned()).await;
        assert_eq!(replies.iter().filter(|reply| *reply == "*1 +OK").count(), 1, "{replies:?}");
    }
    node.stop().await;
}

#[tokio::test]
async fn range_read_sees_earlier_writes_of_its_turn() {
    let node = RedisNode::start().await;
    let mut clients = connect_all(&node).await;
    let script = "redis.call('set',KEYS[1],'x') return #redis.call('keys','key/*')";
    let replies = call_all(&mut clients, |n| format!("EVAL \"{script}\" 1 key/{n}")).await;
    let counts: BTreeSet<usize> = replies.iter().map(|reply| reply[1..].parse().unwrap()).collect();
    assert_eq!(counts, BTreeSet::from_iter(1..=CLIENTS));
    node.stop().await;
}
