//! Message queue: a job fails once, and the broker delivers it again.
//!
//! Run `quartet up --detach`, then `cargo run -p client --example message_queue`.

use client::app::Clients;
use client::broker::{Message, Payload, SendOptions, Source};
use client::{BoxError, CancellationToken};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let broker = Clients::from_env()?.broker;
    broker.create_queue("thumbnails").await?;
    let job = Payload::json(&"cat.png")?;
    broker.producer().send("thumbnails", job, &SendOptions::default()).await?;

    let stop = CancellationToken::new();
    let done = stop.clone();
    // `Ok` acknowledges the message, and `Err` returns it to the queue.
    let handler = move |message: Message| async move {
        let image: String = message.json()?;
        if message.delivery == 1 {
            println!("failed to resize {image}");
            return Err("out of memory".into());
        }
        println!("resized {image} in delivery {}", message.delivery);
        done.cancel();
        Ok(())
    };
    Ok(broker.consumer(Source::Queue("thumbnails")).concurrency(4).run(&stop, handler).await?)
}
