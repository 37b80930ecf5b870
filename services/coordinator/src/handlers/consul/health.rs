//! `/v1/health`.

use axum::response::Response;
use chassis::problem::Problem;

use super::call::Call;
use super::list::filtered;
use crate::consul::Scope;
use crate::consul::view::{CheckEntry, ServiceEntry};
use crate::consul::wire::{Element as _, HealthEntry};
use crate::store::consul::Health;

pub(super) async fn service(call: Call) -> Result<Response, Problem> {
    let filter = call.params.filter(HealthEntry::SHAPE)?;
    let is_passing_only = call.params.boolean("passing")?.unwrap_or(false);
    let (result, mut entries) = call.query_service(Scope::Health).await?;
    entries.retain(|entry| !is_passing_only || entry.health() == Health::Passing);
    Ok(call.list(&result, filtered(entries.into_iter().map(HealthEntry), filter)))
}

/// Responds with the checks of a service, without those of its nodes.
pub(super) async fn checks(call: Call) -> Result<Response, Problem> {
    let filter = call.params.filter(CheckEntry::SHAPE)?;
    let (result, entries) = call.query_service(Scope::Health).await?;
    let checks: Vec<_> = entries.iter().flat_map(ServiceEntry::own_checks).collect();
    Ok(call.list(&result, filtered(checks, filter)))
}

pub(super) async fn node(call: Call) -> Result<Response, Problem> {
    let filter = call.params.filter(CheckEntry::SHAPE)?;
    let node = call.agent().stored_name(&call.name("node name")?);
    let result = call.query(Scope::Node(node.clone())).await?;
    let checks = call.view(&result.store, &[]).checks_on(&node);
    Ok(call.list(&result, filtered(checks, filter)))
}

/// Responds with the checks that have a status, or with all of them for `any`.
pub(super) async fn state(call: Call) -> Result<Response, Problem> {
    let filter = call.params.filter(CheckEntry::SHAPE)?;
    let meta = call.params.node_meta();
    let state = call.name("check state")?;
    let result = call.query(Scope::Everything).await?;
    let view = call.view(&result.store, &[]);
    let checks = view.node_names().into_iter().flat_map(|node| view.checks_on(node));
    let has_state = |entry: &CheckEntry| state == "any" || entry.check().status.as_str() == state;
    let checks: Vec<_> =
        checks.filter(|entry| has_state(entry) && entry.on.has_meta(&meta)).collect();
    Ok(call.list(&result, filtered(checks, filter)))
}
