//! A shop on Quartet: an order service, a queue worker, a subscriber and a singleton job.
//!
//! ```text
//! gateway -> orders -> queue `payments` -> payments -> topic `paid` -> shipping -> replica
//! ```
//!
//! Each role is a process, and any number of each may run. `docs/tutorial.md` sets them up.
//! Messages are delivered at least once, so every handler is idempotent.

use std::time::Duration;

use axum::extract::{MatchedPath, Path, State};
use axum::http::StatusCode;
use axum::routing::put;
use axum::{Json, Router};
use client::app::{self, Clients, Tracing};
use client::broker::{Message, Payload, Producer, SendOptions, Source};
use client::replica::{ReadOptions, Replica, WriteOptions};
use client::{BoxError, CancellationToken};
use futures_util::{TryFutureExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

/// Time after which the messages of a crashed worker are redelivered. A handler may take longer.
const ACK_DEADLINE: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Cart {
    item: String,
}

#[derive(Deserialize, Serialize)]
struct Order {
    id: u64,
    item: String,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut arguments = std::env::args().skip(1);
    let role = arguments.next().unwrap_or_default();
    let tracing = app::init_tracing(&role)?;
    let clients = Clients::from_env()?;
    let stop = app::shutdown_signal()?;
    match (role.as_str(), arguments.next()) {
        ("orders", Some(port)) => orders(&clients, &tracing, port.parse()?, &stop).await,
        ("payments", None) => payments(&clients, &stop).await,
        ("shipping", None) => shipping(&clients, &stop).await,
        ("report", None) => report(&clients, &stop).await,
        _ => Err("usage: shop orders PORT | payments | shipping | report".into()),
    }
}

/// The order service. The gateway discovers its instances through their registrations.
async fn orders(
    clients: &Clients,
    tracing: &Tracing,
    port: u16,
    stop: &CancellationToken,
) -> Result<(), BoxError> {
    let router = Router::new()
        .route("/orders/{id}", put(place_order))
        .layer(tracing.layer(|request| request.get::<MatchedPath>().map(MatchedPath::as_str)))
        .with_state(clients.broker.producer());
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let server =
        axum::serve(listener, router).with_graceful_shutdown(stop.clone().cancelled_owned());
    let instance = format!("orders-{port}");
    let registration = clients.coordinator.registration("orders", &instance, "127.0.0.1", port);
    tokio::try_join!(
        server.into_future().err_into::<BoxError>(),
        registration.run(stop).err_into()
    )?;
    Ok(())
}

/// Accepts an order once the broker has stored it. The ID makes a retry safe.
async fn place_order(
    State(producer): State<Producer>,
    Path(id): Path<u64>,
    Json(cart): Json<Cart>,
) -> Result<StatusCode, (StatusCode, String)> {
    let unavailable = |error: client::Error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string());
    let order = Payload::json(&Order { id, item: cart.item }).map_err(unavailable)?;
    let options = SendOptions { dedup_id: Some(id.to_string()), ..SendOptions::default() };
    producer.send("payments", order, &options).await.map_err(unavailable)?;
    Ok(StatusCode::ACCEPTED)
}

/// The queue worker. Each order goes to one instance, which charges it and publishes an event.
async fn payments(clients: &Clients, stop: &CancellationToken) -> Result<(), BoxError> {
    let producer = clients.broker.producer();
    let charge = move |message: Message| async move {
        let order: Order = message.json()?;
        // A payment provider would get the order's ID as its idempotency key.
        println!("charged order {} for {}", order.id, order.item);
        producer.publish("paid", None, Payload::json(&order)?).await?;
        Ok(())
    };
    let consumer = clients.broker.consumer(Source::Queue("payments"));
    Ok(consumer.concurrency(8).ack_deadline(ACK_DEADLINE).run(stop, charge).await?)
}

/// The subscriber. It stores each paid order under its ID, so a duplicate changes nothing.
async fn shipping(clients: &Clients, stop: &CancellationToken) -> Result<(), BoxError> {
    let replica = clients.replica.clone();
    let ship = move |message: Message| async move {
        let key = format!("shipping/{}", message.json::<Order>()?.id);
        replica.put(key.as_bytes(), message.bytes()?, &WriteOptions::default()).await?;
        Ok(())
    };
    let consumer =
        clients.broker.consumer(Source::Subscription { topic: "paid", name: "shipping" });
    Ok(consumer.concurrency(8).ack_deadline(ACK_DEADLINE).run(stop, ship).await?)
}

/// The singleton job. Only the elected instance runs it, and another takes over if that one fails.
async fn report(clients: &Clients, stop: &CancellationToken) -> Result<(), BoxError> {
    let job = |_fencing_token| async {
        loop {
            if let Err(error) = write_report(&clients.replica).await {
                println!("skipped a report: {error}");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    let pid = std::process::id().to_string();
    clients.coordinator.candidate("report", &pid).ttl_seconds(5).run(stop, job).await
}

async fn write_report(replica: &Replica) -> Result<(), client::Error> {
    let count = |prefix: &str| {
        let orders = replica.scan(prefix.as_bytes(), &ReadOptions::strong());
        orders.try_fold(0, |count, _| async move { Ok(count + 1) })
    };
    let shipped = count("shipping/").await?;
    let invoiced = count("invoices/").await?;
    let report = format!("{shipped} shipped, {invoiced} invoiced\n");
    replica.put(b"report", report, &WriteOptions::default()).await.map(drop)
}
