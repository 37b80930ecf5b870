//! An operator drains one of four brokers during the faults. Its replicas must move to the others.

use http::Method;
use serde_json::json;
use sim::{Check, ensure};
use tokio::time::sleep;

use super::clients::{Clients, RETRY_DELAY};
use super::rest::{Rest, configure, items};

/// A topic with enough data that a fault can interrupt its copy.
const TOPIC: &str = "/v1/topics/ballast";
const MESSAGES: usize = 4;
const MESSAGE_BYTES: usize = 32 << 10;

fn body(number: usize) -> String {
    number.to_string().repeat(MESSAGE_BYTES)
}

pub(super) async fn create(clients: &Clients) -> Check {
    configure(clients, Method::PUT, TOPIC, json!({})).await?;
    let rest = Rest::new(clients, 0);
    let path = format!("{TOPIC}/messages");
    for number in 0..MESSAGES {
        let headers = [("idempotency-key", number.to_string())];
        let publish =
            async || rest.send(Method::POST, &path, &headers, body(number)).await?.success();
        clients.until("the ballast is stored", publish).await?;
    }
    Ok(())
}

pub(super) async fn run(clients: &Clients) -> Check {
    let [drained, contacted] = clients.two_nodes();
    let name = clients.machines[drained].name();
    let rest = Rest::new(clients, contacted);
    clients.pause(&mut clients.world.rng(), 0..15_000).await;
    tracing::info!(name, "draining a broker");
    let drain = format!("/v1/cluster/members/{name}/drain");
    while rest.post(&drain, &json!({})).await?.success().is_err() {
        sleep(RETRY_DELAY).await;
    }

    clients.until_producers_stop().await;
    let is_drained = async || {
        let view = rest.get("/v1/cluster").await?;
        let broker = items(&view["brokers"]).iter().find(|broker| broker["name"] == name);
        let is_empty = broker.is_some_and(|broker| broker["replicas"] == 0);
        ensure!(is_empty && view["moving"] == 0 && view["leaving"] == 0, "{view}");
        Ok(())
    };
    clients.until(&format!("{name} is drained"), is_drained).await?;
    let path = format!("{TOPIC}/messages?from=earliest");
    let page = clients.until("the ballast is readable", async || rest.get(&path).await).await?;
    let stored = items(&page["messages"]).iter().map(|message| &message["data"]);
    let published: Vec<_> = (0..MESSAGES).map(body).collect();
    ensure!(stored.eq(&published), "the drain of {name} has changed the messages of a topic");
    Ok(())
}
