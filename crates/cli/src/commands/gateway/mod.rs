//! The gateway commands: `quartet method`, `route`, `upstreams` and `availability`.

mod method;
mod route;

use std::collections::BTreeMap;

use api::gateway::BreakerState;
use clap::Subcommand;
use client::request::Request;

use super::{Session, or_dash};
use crate::http;
use crate::output::{Output, Table, note};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum MethodCommand {
    /// List the built-in and registered methods.
    Ls,
    /// Print the definition of a method as JSON.
    Show {
        /// Method name.
        name: Segment,
    },
    /// Register a method or change its settings.
    ///
    /// Only the settings that you pass are changed, unless --spec replaces all of them.
    Put(method::PutArgs),
    /// Delete a registered method.
    Rm {
        /// Method name.
        name: Segment,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RouteCommand {
    /// List routes.
    Ls,
    /// Print the definition of a route as JSON.
    Show {
        /// Route name.
        name: Segment,
    },
    /// Create a route or change its settings.
    ///
    /// A new route needs --host or --path-prefix, and --service or --to. Only the settings that you
    /// pass are changed, unless --spec replaces all of them.
    Put(route::PutArgs),
    /// Delete a route.
    Rm {
        /// Route name.
        name: Segment,
    },
}

/// Warns about definitions in the coordinator that the gateway has rejected.
fn warn_rejected(rejected: &BTreeMap<String, String>) {
    for (name, reason) in rejected {
        note!("warning: the gateway ignores the stored definition of {name}: {reason}");
    }
}

pub(crate) async fn method(session: &Session, command: MethodCommand) -> anyhow::Result<()> {
    let gateway = session.gateway()?;
    match command {
        MethodCommand::Ls => {
            let Some(list) = session.call(gateway.methods()).await? else { return Ok(()) };
            let mut table = Table::new(["METHOD", "SERVICE", "REQUEST", "DESCRIPTION"]);
            for method in list.methods {
                let spec = method.spec;
                table.row([
                    method.name,
                    or_dash(spec.as_ref().map(|spec| &spec.service)),
                    or_dash(
                        spec.as_ref()
                            .map(|spec| format!("{} {}", spec.http_method.as_str(), spec.path)),
                    ),
                    method.summary.unwrap_or_default(),
                ]);
            }
            table.print();
            warn_rejected(&list.refused);
            Ok(())
        }
        MethodCommand::Show { name } => show(gateway.method(&name).get()).await,
        MethodCommand::Put(args) => method::put(session, args).await,
        MethodCommand::Rm { name } => {
            session.execute(gateway.method(&name).delete(), &format!("deleted method {name}")).await
        }
    }
}

pub(crate) async fn route(session: &Session, command: RouteCommand) -> anyhow::Result<()> {
    let gateway = session.gateway()?;
    match command {
        RouteCommand::Ls => {
            let Some(list) = session.call(gateway.routes()).await? else { return Ok(()) };
            let mut table = Table::new(["ROUTE", "HOST", "PREFIX", "DESTINATION"]);
            for route in list.routes {
                let fixed = route.spec.endpoints.join(", ");
                table.row([
                    route.name,
                    or_dash(route.spec.matches.host),
                    or_dash(route.spec.matches.path_prefix),
                    route.spec.service.map_or(fixed, |service| service.to_string()),
                ]);
            }
            table.print();
            warn_rejected(&list.refused);
            Ok(())
        }
        RouteCommand::Show { name } => show(gateway.route(&name).get()).await,
        RouteCommand::Put(args) => route::put(session, args).await,
        RouteCommand::Rm { name } => {
            session.execute(gateway.route(&name).delete(), &format!("deleted route {name}")).await
        }
    }
}

/// Prints a definition as JSON, because it has too many fields for a table.
async fn show<T>(request: Request<T>) -> anyhow::Result<()> {
    Output::Json.json(&http::json_value(&http::send(request).await?)?)
}

/// Prints the breaker state and the statistics of every upstream endpoint.
pub(crate) async fn upstreams(session: &Session) -> anyhow::Result<()> {
    let Some(list) = session.call(session.gateway()?.upstreams()).await? else { return Ok(()) };
    let mut table = Table::new([
        "SERVICE",
        "ENDPOINT",
        "BREAKER",
        "IN FLIGHT",
        "LATENCY",
        "REQUESTS",
        "FAILED",
    ]);
    for upstream in list.upstreams {
        for endpoint in upstream.endpoints {
            let breaker = match endpoint.breaker {
                BreakerState::Closed => "closed",
                BreakerState::Open => "open",
                BreakerState::HalfOpen => "half-open",
                BreakerState::Recovering => "recovering",
            };
            table.row([
                upstream.service.clone(),
                endpoint.endpoint,
                breaker.to_owned(),
                endpoint.in_flight.to_string(),
                or_dash(endpoint.latency_ewma_ms.map(|latency| format!("{latency:.1} ms"))),
                endpoint.requests.to_string(),
                endpoint.failures.to_string(),
            ]);
        }
    }
    table.print();
    Ok(())
}

/// Prints each service's availability, MTBF and MTTR.
pub(crate) async fn availability(session: &Session) -> anyhow::Result<()> {
    let Some(list) = session.call(session.gateway()?.availability()).await? else { return Ok(()) };
    let mut table =
        Table::new(["SERVICE", "STATE", "AVAILABILITY", "OUTAGES", "MTBF", "MTTR", "LAST OUTAGE"]);
    let seconds = |seconds: Option<f64>| or_dash(seconds.map(|seconds| format!("{seconds:.0} s")));
    for service in list.services {
        table.row([
            service.service,
            if service.available { "available" } else { "unavailable" }.to_owned(),
            or_dash(service.availability.map(|share| format!("{:.3}%", share * 100.0))),
            service.outages.to_string(),
            seconds(service.mtbf_seconds),
            seconds(service.mttr_seconds),
            or_dash(service.last_outages.first().map(|outage| &outage.from)),
        ]);
    }
    table.print();
    Ok(())
}
