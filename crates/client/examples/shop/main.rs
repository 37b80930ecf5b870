//! A shop on Quartet: two HTTP services, a queue worker, a subscriber and a singleton job.
//!
//! ```text
//! gateway -> orders -> queue `payments` -> payments -> topic `paid` -> shipping -> replica
//!                                             '-> gateway -> bank
//! ```
//!
//! Each role is a process, and any number of each may run. `README.md` sets them up.
//! Messages are delivered at least once, so every handler is idempotent.

use std::time::Duration;

use axum::extract::{MatchedPath, Path, State};
use axum::http::StatusCode;
use axum::routing::{get, put};
use axum::{Json, Router};
use client::app::{self, Clients};
use client::broker::{Message, Payload, Producer, SendOptions, Source};
use client::http::{self, Client, Method};
use client::replica::{ReadOptions, Replica, WriteOptions};
use client::telemetry::trace::WithContext;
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
    let _tracing = app::init_tracing(&role)?;
    let clients = Clients::from_env()?;
    let stop = app::shutdown_signal()?;
    match (role.as_str(), arguments.next().as_deref()) {
        ("orders", Some(port)) => {
            let router = Router::new().route("/orders/{id}", put(place_order));
            let router = router.with_state(clients.broker.producer());
            serve(&clients, "orders", router, port.parse()?, &stop).await
        }
        ("bank", Some(port)) => {
            let router = Router::new().route("/charges/{id}", put(accept_charge));
            serve(&clients, "bank", router, port.parse()?, &stop).await
        }
        ("payments", None) => payments(&clients, None, &stop).await,
        ("payments", Some("--bank")) => {
            payments(&clients, Some(clients.services.clone()), &stop).await
        }
        ("shipping", None) => shipping(&clients, &stop).await,
        ("report", None) => report(&clients, &stop).await,
        _ => {
            Err("usage: shop orders PORT | bank PORT | payments [--bank] | shipping | report"
                .into())
        }
    }
}

/// Runs an HTTP service. The gateway discovers its instances through their registrations.
async fn serve(
    clients: &Clients,
    service: &str,
    router: Router,
    port: u16,
    stop: &CancellationToken,
) -> Result<(), BoxError> {
    let router = router
        .route("/metrics", get(app::scrape_metrics))
        .layer(app::server_layer(|request| request.get::<MatchedPath>().map(MatchedPath::as_str)));
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let server =
        axum::serve(listener, router).with_graceful_shutdown(stop.clone().cancelled_owned());
    let instance = format!("{service}-{port}");
    let registration = clients.coordinator.registration(service, &instance, "127.0.0.1", port);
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

/// Stands in for a payment provider, which would use the order's ID to drop a duplicate.
async fn accept_charge(Path(id): Path<u64>, Json(order): Json<Order>) -> StatusCode {
    tracing::info!(order = id, item = order.item, "charged the order");
    StatusCode::NO_CONTENT
}

/// Calls the bank through the gateway. The call becomes a child of this function's span.
#[tracing::instrument(skip_all, fields(order = order.id))]
async fn charge(services: &Client, order: &Order) -> Result<(), client::Error> {
    let path = http::Path::fill("/charges/{id}", &[&order.id.to_string()])?;
    services.call(Method::PUT, path).json(order).send().await?;
    Ok(())
}

/// The queue worker. Each order goes to one instance, which charges it and publishes an event.
/// Without a bank, orders are free.
async fn payments(
    clients: &Clients,
    bank: Option<Client>,
    stop: &CancellationToken,
) -> Result<(), BoxError> {
    let producer = clients.broker.producer();
    let pay = move |message: Message| async move {
        let order: Order = message.json()?;
        if let Some(bank) = &bank {
            charge(bank, &order).await?;
        }
        producer.publish("paid", None, Payload::json(&order)?).await?;
        Ok(())
    };
    let consumer = clients.broker.consumer(Source::Queue("payments"));
    Ok(consumer.concurrency(8).ack_deadline(ACK_DEADLINE).run(stop, pay).await?)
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
            // A trace for each report would push the orders off Jaeger's first page.
            if let Err(error) = write_report(&clients.replica).untraced().await {
                tracing::warn!(%error, "skipped a report");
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
