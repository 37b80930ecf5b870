//! Blocking queries share the memory of a large result.

use std::time::Duration;

use runtime::net::TcpStream;
use simulator::World;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::sleep;

use super::index;
use super::servers::{CONSUL_PORT, Member, consul_node};
use crate::cluster_fixture::until_response_contains;

const VALUE_BYTES: usize = 500_000;
/// Their copies of the value would exceed the memory budget.
const CLIENTS: usize = 12;
/// The queries of each client. Their responses exceed its socket's buffer, so the node must hold one.
const PIPELINED: usize = 5;

async fn assert_all_queries_get_value(world: &World, options: &str) {
    let mut member = Member(consul_node(world, "a"));
    member.0.options.extensions.limits.max_buffered_bytes = 4 << 20;
    member.0.start().await;
    member.0.put("ready").await;
    member.put("kv/k", "small").await;
    let known = index(&member.get(&format!("kv/k?wait=1m{options}")).await);
    let address = member.0.machine().address(CONSUL_PORT);
    let head = format!("GET /v1/kv/k?index={known}{options} HTTP/1.1\r\nhost: {address}\r\n");
    let mut requests = format!("{head}\r\n").repeat(PIPELINED - 1);
    requests.push_str(&format!("{head}connection: close\r\n\r\n"));
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(requests.as_bytes()).await.unwrap();
        clients.push(client);
    }
    let all_blocked = format!("\ncoordinator_consul_blocking_queries {CLIENTS}");
    until_response_contains(&member.0.url("/metrics"), &all_blocked).await;

    member.put("kv/k", "v".repeat(VALUE_BYTES)).await;
    // Simulated time, in which the sockets fill up.
    sleep(Duration::from_secs(1)).await;
    for mut client in clients {
        let mut responses = String::new();
        client.read_to_string(&mut responses).await.unwrap();
        assert_eq!(responses.matches("HTTP/1.1 200 OK").count(), PIPELINED);
        assert!(responses.len() > PIPELINED * VALUE_BYTES);
    }
}

#[test]
fn large_entry_reaches_more_queries_than_budget_has_copies() {
    simulator::test(async |world| assert_all_queries_get_value(&world, "").await);
}

#[test]
fn large_raw_value_reaches_more_queries_than_budget_has_copies() {
    simulator::test(async |world| assert_all_queries_get_value(&world, "&raw").await);
}

#[test]
fn large_list_reaches_more_queries_than_budget_has_copies() {
    simulator::test(async |world| assert_all_queries_get_value(&world, "&recurse").await);
}
