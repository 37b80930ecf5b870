//! The endpoints that describe the agent and the servers.

use std::net::IpAddr;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use chassis::problem::Problem;
use erased::join_all;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::call::Call;
use crate::consul::{Agent, Server, duration};

/// The Consul release whose behavior this API is tested against.
const CONSUL_VERSION: &str = "1.7.3";
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The states of a member in Consul's gossip protocol.
const ALIVE: u8 = 1;
const FAILED: u8 = 4;

/// Needs no credentials, as in Consul.
pub(super) async fn leader(call: Call) -> Result<Response, Problem> {
    let leader = call.servers().await?.iter().find(|server| server.is_leader).map(Server::address);
    Ok(call.json(&leader.unwrap_or_default()))
}

/// Needs no credentials, as in Consul.
pub(super) async fn peers(call: Call) -> Result<Response, Problem> {
    let servers = call.servers().await?;
    let voters = servers.iter().filter(|server| server.is_voter);
    let addresses: Vec<_> = voters.map(Server::address).collect();
    Ok(call.json(&addresses))
}

pub(super) async fn raft_configuration(call: Call) -> Result<Response, Problem> {
    call.authenticate().await?;
    // As in Consul, only `?stale` shows a configuration that may be outdated.
    call.snapshot().await?;
    let describe = |server: &Server| {
        json!({
            "ID": server.id,
            "Node": server.name,
            "Address": server.address(),
            "Leader": server.is_leader,
            "ProtocolVersion": "3",
            "Voter": server.is_voter,
        })
    };
    let servers: Vec<_> = call.servers().await?.iter().map(describe).collect();
    Ok(call.json(&json!({"Servers": servers, "Index": call.app.coordinator().applied_index()})))
}

/// Responds with 429 unless there is a leader and this member reaches all others.
pub(super) async fn autopilot_health(call: Call) -> Result<Response, Problem> {
    call.authenticate().await?;
    let servers = call.servers().await?;
    let last_contact = format!("{}ms", duration::millis(call.consul.servers.last_contact()));
    let describe = |server: &Server| {
        let since =
            OffsetDateTime::from_unix_timestamp((server.stable_since_ms / 1000).cast_signed());
        json!({
            "ID": server.id,
            "Name": server.name,
            "Address": server.address(),
            "SerfStatus": if server.is_reachable { "alive" } else { "failed" },
            "Version": CONSUL_VERSION,
            "Leader": server.is_leader,
            "LastContact": match server.is_reachable {
                true if server.member_id == call.app.member_id() => &last_contact,
                true => "0s",
                // Consul's value for an unknown time.
                false => "-1ns",
            },
            "LastTerm": call.app.coordinator().term(),
            "LastIndex": server.last_index,
            "Healthy": server.is_reachable,
            "Voter": server.is_voter,
            "StableSince": since.ok().and_then(|since| since.format(&Rfc3339).ok()),
        })
    };
    let voters = || servers.iter().filter(|server| server.is_voter);
    let healthy_voters = voters().filter(|server| server.is_reachable).count();
    let is_healthy = servers.iter().all(|server| server.is_reachable)
        && servers.iter().any(|server| server.is_leader);
    let body = call.json(&json!({
        "Healthy": is_healthy,
        "FailureTolerance": healthy_voters.saturating_sub(voters().count() / 2 + 1),
        "Servers": servers.iter().map(describe).collect::<Vec<_>>(),
    }));
    let status = if is_healthy { StatusCode::OK } else { StatusCode::TOO_MANY_REQUESTS };
    Ok((status, body).into_response())
}

pub(super) async fn members(call: Call) -> Result<Response, Problem> {
    call.params.reject_filter()?;
    call.authenticate().await?;
    let servers = call.servers().await?;
    Ok(call.json(&join_all(servers.iter().map(|server| member(call.agent(), server))).await))
}

pub(super) async fn agent_self(call: Call) -> Result<Response, Problem> {
    call.authenticate().await?;
    let agent = call.agent();
    let servers = call.servers().await?;
    let local = servers.iter().find(|server| server.member_id == call.app.member_id());
    let mut own = match local {
        Some(server) => member(agent, server).await,
        None => json!({"Addr": agent.member_address, "Status": ALIVE, "Tags": {}}),
    };
    let (name, id, address) = match call.host().await?.definition() {
        Some(host) => {
            if let Some(ip) = resolve(&host.address).await {
                own["Addr"] = json!(ip);
            }
            (host.name, host.id, host.address)
        }
        None => {
            let id = Agent::node_id(call.app.coordinator().cluster_id());
            (agent.node_name.clone(), id, agent.member_address.clone())
        }
    };
    // Clients take the name of their node from either field.
    own["Name"] = json!(name);
    let leader = servers.iter().find(|server| server.is_leader).map(Server::address);
    let config = json!({
        "Datacenter": &*agent.datacenter,
        "PrimaryDatacenter": &*agent.datacenter,
        "NodeName": name,
        "NodeID": id,
        "Revision": format!("quartet-{}", chassis::VERSION),
        "Server": true,
        "Version": CONSUL_VERSION,
    });
    let stats = json!({
        "server": "true",
        "leader": local.is_some_and(|server| server.is_leader).to_string(),
        "leader_addr": leader.unwrap_or_default(),
        "known_datacenters": (1 + call.consul.datacenters.names().count()).to_string(),
    });
    Ok(call.json(&json!({
        "Config": config,
        "DebugConfig": {"AdvertiseAddrLAN": address, "DNSDomain": agent.domain.join(".") + "."},
        "Member": own,
        "Stats": {"consul": stats},
        "Meta": {},
    })))
}

async fn member(agent: &Agent, server: &Server) -> Value {
    let address = match resolve(&server.host).await {
        Some(ip) => ip.to_string(),
        None => server.host.clone(),
    };
    json!({
        "Name": server.name,
        "Addr": address,
        "Port": server.port,
        "Status": if server.is_reachable { ALIVE } else { FAILED },
        "Tags": {
            "role": "consul",
            "dc": &*agent.datacenter,
            "id": server.id,
            "port": server.port.to_string(),
            "build": format!("{CONSUL_VERSION}:quartet"),
            "segment": "",
            "vsn": "2",
        },
    })
}

/// Clients parse the address of a member as an IP address. IPv4 is preferred. Returns `None` if the
/// lookup fails or times out, and the caller then reports what it has.
async fn resolve(host: &str) -> Option<IpAddr> {
    if let Ok(address) = host.parse() {
        return Some(address);
    }
    let authority = format!("{host}:0");
    let lookup = tokio::time::timeout(RESOLVE_TIMEOUT, runtime::net::lookup_host(&authority)).await;
    let Ok(Ok(addresses)) = lookup else { return None };
    addresses.iter().map(std::net::SocketAddr::ip).min_by_key(IpAddr::is_ipv6)
}
