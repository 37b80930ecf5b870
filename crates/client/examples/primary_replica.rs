//! Primary-replica replication: writes to the primary, and reads that write from any node.
//!
//! Run `quartet up --detach --nodes 3`, then `cargo run -p client --example primary_replica`.

use client::BoxError;
use client::app::Clients;
use client::replica::{ReadOptions, WriteOptions};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    // In a session, a replica serves a read only once it has the session's earlier writes.
    let session = Clients::from_env()?.replica.session();
    // By default, a write returns once a majority of the nodes has it on disk.
    session.put(b"profiles/ada", "London", &WriteOptions::default()).await?;

    for _ in 0..3 {
        let profile = session.get(b"profiles/ada", &ReadOptions::default()).await?;
        let profile = profile.ok_or("the session did not read its own write")?;
        let node = profile.read.served_by.unwrap_or_default();
        println!("read {} from {node}", String::from_utf8_lossy(&profile.value));
    }
    Ok(())
}
