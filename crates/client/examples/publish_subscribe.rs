//! Publish-subscribe: publishes one event, which each of two subscriptions receives.
//!
//! Run `quartet up --detach`, then `cargo run -p client --example publish_subscribe`.

use client::app::Clients;
use client::broker::{Message, Payload, Source};
use client::{BoxError, CancellationToken};

const SUBSCRIPTIONS: [&str; 2] = ["newsletter", "analytics"];

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let broker = Clients::from_env()?.broker;
    broker.create_topic("signups").await?;
    for name in SUBSCRIPTIONS {
        broker.create_subscription("signups", name).await?;
    }

    // No consumer is running yet. Each subscription retains the event until it is acknowledged.
    broker.producer().publish("signups", None, Payload::json(&"ada")?).await?;

    for name in SUBSCRIPTIONS {
        let stop = CancellationToken::new();
        let done = stop.clone();
        let handler = move |message: Message| async move {
            println!("{name} received {}", message.json::<String>()?);
            done.cancel();
            Ok(())
        };
        broker
            .consumer(Source::Subscription { topic: "signups", name })
            .run(&stop, handler)
            .await?;
    }
    Ok(())
}
