//! The exchanges and bindings of `/v1/plan`.

use api::auth::Role;
use api::plan::{PlanResult, PlannedResource};
use broker_core::Broker;
use chassis::Caller;
use chassis::extract::decode_json;
use chassis::problem::Problem;
use messaging::catalog::{Catalog, Changed};
use messaging::routing::RoutingCommand;
use serde_json::json;

use super::bindings::BindingSettings;
use super::{ExchangeSettings, parse_name, try_command};

/// Applies the `PUT` of an exchange to a private catalog.
pub(in crate::handlers) fn put_exchange(
    broker: &Broker,
    caller: &Caller,
    catalog: &mut Catalog,
    resource: &PlannedResource,
) -> Result<PlanResult, Problem> {
    let name = parse_name("name", resource.name.clone())?;
    caller.may(Role::Admin, name.as_str())?;
    let stored = |catalog: &Catalog| {
        let exchange = catalog.routing().exchange(&name)?;
        Some(json!(ExchangeSettings::of(&exchange.spec)))
    };
    let before = stored(catalog);
    let settings: ExchangeSettings = decode_json(resource.settings.get().as_bytes())?;
    let mut command = settings.into_command(caller, name.clone())?;
    super::keep_virtual_host(&mut command, catalog.routing())?;
    try_command(broker, catalog, &command)?;
    Ok(PlanResult::accepted(before.as_ref(), &stored(catalog).unwrap_or_default()))
}

/// Applies the `POST` of a binding to a private catalog.
pub(in crate::handlers) fn add_binding(
    broker: &Broker,
    caller: &Caller,
    catalog: &mut Catalog,
    resource: &PlannedResource,
) -> Result<PlanResult, Problem> {
    let source = parse_name("name", resource.name.clone())?;
    let settings: BindingSettings = decode_json(resource.settings.get().as_bytes())?;
    let binding = settings.into_binding(caller, source)?;
    let after = json!(BindingSettings::of(&binding));
    let changed = try_command(broker, catalog, &RoutingCommand::Bind(binding))?;
    Ok(PlanResult::accepted((changed == Changed::Unchanged).then_some(&after), &after))
}
