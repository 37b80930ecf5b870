//! Request-response: registers an HTTP service and calls it by name through the gateway.
//!
//! Run `quartet up --detach`, then `cargo run -p client --example request_response`.

use axum::extract::Path;
use axum::routing::get;
use axum::{Json, Router};
use client::BoxError;
use client::app::Clients;
use client::gateway::RpcOptions;
use serde_json::{Value, json};
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let clients = Clients::from_env()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();
    let server = axum::serve(listener, Router::new().route("/prices/{item}", get(price)));

    tokio::select! {
        served = server => Ok(served?),
        called = call(&clients, port) => called,
    }
}

async fn price(Path(item): Path<String>) -> Json<Value> {
    Json(json!({ "cents": 150 * item.len() }))
}

async fn call(clients: &Clients, port: u16) -> Result<(), BoxError> {
    let registration = clients.coordinator.registration("pricing", "pricing-1", "127.0.0.1", port);
    let registration = registration.start().await?;
    let method = json!({ "service": "pricing", "path": "/prices/{item}", "http_method": "GET" });
    clients.gateway.put_method("price", &serde_json::from_value(method)?).await?;

    // The caller knows only the method. The gateway finds an instance and retries if that is safe.
    let data = json!({ "item": "tea" });
    let response = clients.gateway.rpc("price", Some(&data), &RpcOptions::default()).await?;
    println!("tea costs {}", response.data.ok_or("the response has no data")?);
    Ok(registration.deregister().await?)
}
