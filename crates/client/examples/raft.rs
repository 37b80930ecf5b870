//! Raft consensus: three contenders take one lock in turn, with increasing fencing tokens.
//!
//! Run `quartet up --detach --nodes 3`, then `cargo run -p client --example raft`.

use client::BoxError;
use client::app::Clients;
use client::coordinator::Coordinator;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let coordinator = Clients::from_env()?.coordinator;
    let contenders = ["a", "b", "c"].map(|name| migrate(&coordinator, name));
    futures_util::future::try_join_all(contenders).await?;
    Ok(())
}

async fn migrate(coordinator: &Coordinator, name: &str) -> Result<(), BoxError> {
    // The guard renews its lease. If this process dies, the lock passes to the next contender.
    let guard = coordinator.mutex("migration").acquire().await?;
    // A store that rejects lower tokens is safe from a former holder that was paused.
    println!("{name} holds the lock with fencing token {}", guard.fencing_token());
    Ok(guard.release().await?)
}
