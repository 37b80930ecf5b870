//! An operator drains one of three brokers during the faults, while a client creates resources. No group
//! may have a single replica, and no group may lose one.

use http::Method;
use serde_json::{Value, json};
use sim::{Check, ensure};
use tokio::time::sleep;

use super::clients::{Clients, RETRY_DELAY};
use super::rest::{Rest, configure, items};

/// A topic that exists before the drain, and gains a partition during it.
const TOPIC: &str = "before-drain";

pub(super) async fn create(clients: &Clients) -> Check {
    configure(clients, Method::PUT, &format!("/v1/topics/{TOPIC}"), json!({})).await
}

pub(super) async fn run(clients: &Clients) -> Check {
    let [drained, contacted] = clients.two_nodes();
    let member = format!("/v1/cluster/members/{}", clients.machines[drained].name());
    let rest = Rest::new(clients, contacted);
    let mut rng = clients.world.rng();
    clients.pause(&mut rng, 0..10_000).await;
    tracing::info!(member, "draining a broker that no other can replace");
    send(&rest, Method::POST, &format!("{member}/drain"), &json!({})).await?;

    let mut creations = vec![
        ("/v1/queues/during-drain".to_owned(), json!({})),
        ("/v1/topics/during-drain".to_owned(), json!({})),
        (format!("/v1/topics/{TOPIC}"), json!({ "partitions": 2 })),
    ];
    rng.shuffle(&mut creations);
    for (path, settings) in &creations {
        clients.pause(&mut rng, 0..5_000).await;
        send(&rest, Method::PUT, path, settings).await?;
        check_replicas(&rest).await?;
    }

    clients.until_producers_stop().await;
    check_replicas(&rest).await?;
    // The scenario then waits until the new groups have their third replicas.
    send(&rest, Method::POST, &format!("{member}/undrain"), &json!({})).await
}

/// Retries a request until it succeeds.
async fn send(rest: &Rest, method: Method, path: &str, body: &Value) -> Check {
    while rest.send(method.clone(), path, &[], body.to_string()).await?.success().is_err() {
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}

async fn check_replicas(rest: &Rest) -> Check {
    let list = loop {
        match rest.get("/v1/cluster/groups").await {
            Ok(list) => break list,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    };
    for group in items(&list["groups"]) {
        let precedes_drain = group["topic"] == TOPIC && group["partition"] == 0;
        let required = if precedes_drain { 3 } else { 2 };
        let replicas = items(&group["replicas"]).len();
        ensure!(replicas >= required, "a group has {replicas} of {required} replicas: {group}");
    }
    Ok(())
}
