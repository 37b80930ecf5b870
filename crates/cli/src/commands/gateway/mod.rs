//! The gateway commands: `quartet method`, `route`, `site`, `upstreams` and `availability`.

mod method;
mod route;
mod site;

use std::collections::BTreeMap;

use api::gateway::BreakerState;
use clap::Subcommand;
use client::request::Request;

pub(crate) use self::site::{SiteCommand, site};
use super::{Session, or_dash};
use crate::http;
use crate::output::{Listing, Output, note};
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
            Listing::of(&list.methods)
                .column("METHOD", |method| &method.name)
                .column("SERVICE", |method| or_dash(method.spec.as_ref().map(|spec| &spec.service)))
                .column("REQUEST", |method| {
                    let spec = method.spec.as_ref();
                    or_dash(spec.map(|spec| format!("{} {}", spec.http_method.as_str(), spec.path)))
                })
                .column("DESCRIPTION", |method| method.summary.as_deref().unwrap_or_default())
                .print();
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
            let Some(list) = session.call(gateway.route_definitions()).await? else {
                return Ok(());
            };
            Listing::of(&list.routes)
                .column("ROUTE", |route| &route.name)
                .column("HOST", |route| or_dash(route.spec.matches.host.as_ref()))
                .column("PREFIX", |route| route::prefixes(&route.spec))
                .column("DESTINATION", |route| route::destination(&route.spec))
                .print();
            warn_rejected(&list.refused);
            Ok(())
        }
        RouteCommand::Show { name } => show(gateway.route_definition(&name).get()).await,
        RouteCommand::Put(args) => route::put(session, args).await,
        RouteCommand::Rm { name } => {
            session
                .execute(gateway.route_definition(&name).delete(), &format!("deleted route {name}"))
                .await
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
    let rows: Vec<_> = list
        .upstreams
        .iter()
        .flat_map(|upstream| std::iter::repeat(&upstream.service).zip(&upstream.endpoints))
        .collect();
    Listing::of(&rows)
        .column("SERVICE", |(service, _)| service)
        .column("ENDPOINT", |(_, endpoint)| &endpoint.endpoint)
        .column("BREAKER", |(_, endpoint)| match endpoint.breaker {
            BreakerState::Closed => "closed",
            BreakerState::Open => "open",
            BreakerState::HalfOpen => "half-open",
            BreakerState::Recovering => "recovering",
        })
        .column("IN FLIGHT", |(_, endpoint)| endpoint.in_flight)
        .column("LATENCY", |(_, endpoint)| {
            or_dash(endpoint.latency_ewma_ms.map(|ms| format!("{ms:.1} ms")))
        })
        .column("REQUESTS", |(_, endpoint)| endpoint.requests)
        .column("FAILED", |(_, endpoint)| endpoint.failures)
        .print();
    Ok(())
}

/// Prints each service's availability, MTBF and MTTR.
pub(crate) async fn availability(session: &Session) -> anyhow::Result<()> {
    let Some(list) = session.call(session.gateway()?.availability()).await? else { return Ok(()) };
    Listing::of(&list.services)
        .column("SERVICE", |view| &view.service)
        .column("STATE", |view| if view.available { "available" } else { "unavailable" })
        .column("AVAILABILITY", |view| {
            or_dash(view.availability.map(|share| format!("{:.3}%", share * 100.0)))
        })
        .column("OUTAGES", |view| view.outages)
        .column("MTBF", |view| or_dash(view.mtbf_seconds.map(|seconds| format!("{seconds:.0} s"))))
        .column("MTTR", |view| or_dash(view.mttr_seconds.map(|seconds| format!("{seconds:.0} s"))))
        .column("LAST OUTAGE", |view| or_dash(view.last_outages.first().map(|outage| &outage.from)))
        .print();
    Ok(())
}
