//! `quartet doctor`: runs the checks of [`diagnosis`] and prints each problem with its remedy.

use std::error::Error as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use api::gateway::{AVAILABILITY, METHODS, MethodList, ROUTES, RouteList, UPSTREAMS};
use client::Trust;
use diagnosis::{Access, Fetcher, Finding, GatewayState, Readiness, Survey, Target};
use http::HeaderValue;

use super::Session;
use crate::cluster::Service;
use crate::output::{Output, Table, count, say};

/// Timeout of a request. It is longer than the services' own timeouts, whose errors name a cause.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn run(
    session: &Session,
    token: Option<&str>,
    ca_file: Option<&Path>,
) -> anyhow::Result<()> {
    let url = session.url(Service::Gateway, "");
    let fetcher = fetcher(token, ca_file)?;
    let gateway = gateway_state(&fetcher, &url).await.map_err(|error| explain(&error))?;
    let targets = Target::of_upstreams(&gateway.upstreams);
    let survey = Box::pin(Survey::collect(&fetcher, gateway, targets, Access::Gateway(&url))).await;
    let findings = survey.findings();
    report(session.output, &findings)?;
    match findings.iter().filter(|finding| finding.grave).count() {
        0 => Ok(()),
        errors => bail!("found {}", count(errors as u64, "error")),
    }
}

fn fetcher(token: Option<&str>, ca_file: Option<&Path>) -> anyhow::Result<Fetcher> {
    let trust = ca_file.map(Trust::with_file).transpose().context("cannot load --ca-file")?;
    let fetcher = Fetcher::new(Arc::new(trust.unwrap_or_default()), TIMEOUT);
    let Some(token) = token.filter(|token| !token.is_empty()) else { return Ok(fetcher) };
    let mut authorization = HeaderValue::try_from(format!("Bearer {token}"))
        .context("--token contains characters that are not valid in a token")?;
    authorization.set_sensitive(true);
    Ok(fetcher.with_authorization(Some(authorization)))
}

async fn gateway_state(fetcher: &Fetcher, url: &str) -> Result<GatewayState, client::Error> {
    let (upstreams, availability, readiness, routes, methods) = tokio::join!(
        fetcher.json(url, UPSTREAMS),
        fetcher.json(url, AVAILABILITY),
        Readiness::fetch(fetcher, url),
        fetcher.json::<RouteList>(url, ROUTES),
        fetcher.json::<MethodList>(url, METHODS),
    );
    // Routes and methods are unavailable until the gateway has reached the coordinator.
    let routes = routes.into_iter().flat_map(|list| list.routes);
    let methods = methods.into_iter().flat_map(|list| list.methods);
    Ok(GatewayState {
        upstreams: upstreams?,
        availability: availability?,
        readiness: readiness.unwrap_or_default(),
        routes: routes.map(|route| route.spec).collect(),
        methods: methods.filter_map(|method| method.spec).collect(),
    })
}

fn explain(error: &client::Error) -> anyhow::Error {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    let mut io = causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    let text = diagnosis::describe(error);
    if io.any(|cause| cause.kind() == std::io::ErrorKind::ConnectionRefused) {
        return anyhow!(
            "{text}\nhint: start a local cluster with `quartet up`, or pass --endpoint URL"
        );
    }
    match &error.trace_id {
        Some(trace) => anyhow!("{text}\ntrace ID: {trace}"),
        None => anyhow!(text),
    }
}

fn report(output: Output, findings: &[Finding]) -> anyhow::Result<()> {
    if output == Output::Json {
        return output.json(&findings);
    }
    if findings.is_empty() {
        say!("No problems found.");
        return Ok(());
    }
    let mut table = Table::new(["SEVERITY", "PROBLEM", "ACTION"]);
    for Finding { grave, what, then, .. } in findings {
        let severity = if *grave { "error" } else { "warning" };
        table.row([severity.to_owned(), what.clone(), then.clone()]);
    }
    table.print();
    Ok(())
}
