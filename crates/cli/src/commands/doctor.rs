//! `quartet doctor`: runs the checks of [`diagnosis`] and prints each problem with its remedy.

use anyhow::bail;
use api::gateway::latest::{RouteList, RouteView};
use api::gateway::{AVAILABILITY, METHODS, MethodList, ROUTES, UPSTREAMS};
use api::replica::{MEMBERS, REPLICATION};
use diagnosis::{
    Access, ArchiveReport, ArchiveState, ExportTests, Fetcher, Finding, GatewayState, Readiness,
    Survey, Target,
};
use futures_util::future::join_all;
use serde_json::Value;

use super::Session;
use crate::cluster::Service;
use crate::http::HttpError;
use crate::output::{Output, Table, count, note, say};

pub(crate) async fn run(session: &Session) -> anyhow::Result<()> {
    let surveys = match Box::pin(collect(session)).await {
        Ok(surveys) => surveys,
        Err(error) => {
            let findings = Box::pin(startup_findings(session)).await;
            if !findings.is_empty() {
                report(session.output, &findings)?;
            }
            return Err(error);
        }
    };
    let mut findings: Vec<Finding> = surveys.iter().flat_map(Survey::findings).collect();
    findings.extend(Box::pin(unreachable_endpoints(session)).await);
    report(session.output, &findings)?;
    if session.output != Output::Json {
        for survey in &surveys {
            report_archives(survey.archives());
            for note in survey.notes() {
                say!("{note}");
            }
        }
    }
    match findings.iter().filter(|finding| finding.grave).count() {
        0 => Ok(()),
        errors => bail!("found {}", count(errors as u64, "error")),
    }
}

async fn collect(session: &Session) -> anyhow::Result<Vec<Survey>> {
    let services = session.endpoints.identified_services();
    let mut surveys = Vec::new();
    if services.is_empty() || services.contains(&Service::Gateway) {
        surveys.push(Box::pin(survey_cluster(session)).await?);
    } else {
        for service in services {
            surveys.push(Box::pin(survey_service(session, service)).await?);
        }
    }
    Ok(surveys)
}

/// Warns about each of the user's endpoints that does not respond.
async fn unreachable_endpoints(session: &Session) -> Vec<Finding> {
    let fetcher = session.http.fetcher();
    let urls = session.endpoints.urls();
    let versions = join_all(urls.iter().map(|url| fetcher.json::<Value>(url, "/version"))).await;
    let mut findings = Vec::new();
    for (url, version) in urls.iter().zip(versions) {
        if let Err(error) = version.map_err(HttpError::from)
            && error.status.is_none()
        {
            findings.push(Finding::warning(
                format!("the endpoint {url} was not checked: {error}"),
                "Start its node, or remove it from --endpoint and QUARTET_ENDPOINT.",
            ));
        }
    }
    findings
}

/// Returns the failed readiness checks of the endpoints. A node serves these while it is starting.
async fn startup_findings(session: &Session) -> Vec<Finding> {
    let fetcher = session.http.fetcher();
    let urls = session.endpoints.urls();
    let reports = join_all(urls.iter().map(|url| Readiness::fetch(&fetcher, url))).await;
    let mut findings = Vec::new();
    for (url, readiness) in urls.iter().zip(reports) {
        for check in readiness.unwrap_or_default().checks {
            if !check.ok && !check.notice && check.name != "accepting" {
                let problem =
                    format!("{url}, {}: {}", check.name, check.reason.unwrap_or_default());
                findings.push(Finding::error(
                    problem,
                    "Fix the reported cause; the node's log has details.",
                ));
            }
        }
    }
    findings
}

/// Surveys all services through the gateway.
async fn survey_cluster(session: &Session) -> anyhow::Result<Survey> {
    let url = session.url(Service::Gateway, "");
    let fetcher = session.http.fetcher();
    let (gateway, routes) = match gateway_state(&fetcher, &url).await.map_err(HttpError::from) {
        Ok(state) => state,
        Err(error) if error.status.is_none() => bail!(
            "{error}\nTo check a service that has no gateway, pass the URLs of its nodes with \
             --endpoint."
        ),
        Err(error) => return Err(error.into()),
    };
    let targets = Target::of_upstreams(&gateway.upstreams);
    let (survey, export_tests) = tokio::join!(
        Box::pin(Survey::collect(&fetcher, gateway, targets.clone(), Access::Gateway(&url))),
        Box::pin(ExportTests::run(&fetcher, &url, &targets)),
    );
    Ok(survey.with_routes(routes).with_export_tests(export_tests))
}

/// Surveys the endpoints that are nodes of `service`, and those that did not identify themselves.
async fn survey_service(session: &Session, service: Service) -> anyhow::Result<Survey> {
    let fetcher = session.http.fetcher();
    // Unlike a survey, this request reports a rejected token.
    let status_path = if service == Service::Replica { REPLICATION } else { "/v1/cluster" };
    let base = session.url(service, "");
    let mut status: Value = fetcher.json(&base, status_path).await.map_err(HttpError::from)?;
    if service == Service::Replica {
        // Releases before 0.4.0 do not list their members.
        status = fetcher.json(&base, MEMBERS).await.unwrap_or_default();
    }
    let urls = with_other_members(&fetcher, session.endpoints.urls_of(service), &status).await;
    let nodes = GatewayState::of_service(service.name(), &urls);
    let targets = Target::of_upstreams(&nodes.upstreams);
    let (survey, export_tests) = tokio::join!(
        Box::pin(Survey::collect(&fetcher, nodes, targets.clone(), Access::Direct)),
        Box::pin(ExportTests::of_nodes(&fetcher, &targets)),
    );
    Ok(survey.with_export_tests(export_tests))
}

/// Adds the other members that `status` lists, because some problems appear on only one node. It names
/// those that do not respond, whose addresses may be valid only inside the cluster.
async fn with_other_members(
    fetcher: &Fetcher,
    mut urls: Vec<String>,
    status: &Value,
) -> Vec<String> {
    let members =
        ["brokers", "members"].iter().filter_map(|list| status[list].as_array()).flatten();
    let members = members.filter_map(|member| {
        let url = member["client_url"].as_str().or_else(|| member["url"].as_str());
        member["name"].as_str().zip(url)
    });
    let anonymous = &fetcher.with_authorization(None);
    let node_at = |url: String| async move {
        let version: Value = anonymous.json(&url, "/version").await.ok()?;
        version["node"].as_str().map(str::to_owned)
    };
    let given = join_all(urls.iter().cloned().map(node_at)).await;
    let is_given = |name: &str| given.iter().flatten().any(|node| node == name);
    let others: Vec<_> = members
        .filter(|(name, url)| !is_given(name) && !urls.iter().any(|given| given == url))
        .collect();
    let found = join_all(others.iter().map(|(_, url)| node_at((*url).to_owned()))).await;
    for ((name, url), node) in others.into_iter().zip(found) {
        if node.as_deref() == Some(name) {
            urls.push(url.to_owned());
        } else {
            note!("The member {name:?} was not checked, because it does not respond at {url:?}.");
        }
    }
    urls
}

/// Returns the state of the gateway, and its routes with all of their settings.
async fn gateway_state(
    fetcher: &Fetcher,
    url: &str,
) -> Result<(GatewayState, Vec<RouteView>), client::Error> {
    let (upstreams, availability, readiness, routes, methods) = tokio::join!(
        fetcher.json(url, UPSTREAMS),
        fetcher.json(url, AVAILABILITY),
        Readiness::fetch(fetcher, url),
        fetcher.json::<RouteList>(url, ROUTES),
        fetcher.json::<MethodList>(url, METHODS),
    );
    // Routes and methods are unavailable until the gateway has reached the coordinator.
    let routes = routes.map(|list| list.routes).unwrap_or_default();
    let methods = methods.into_iter().flat_map(|list| list.methods);
    let state = GatewayState {
        upstreams: upstreams?,
        availability: availability?,
        readiness: readiness.unwrap_or_default(),
        routes: routes.iter().map(|route| route.spec.to_released()).collect(),
        methods: methods.filter_map(|method| method.spec).collect(),
    };
    Ok((state, routes))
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
    for Finding { grave: is_error, what: problem, then: remedy, .. } in findings {
        let severity = if *is_error { "error" } else { "warning" };
        table.row([severity.to_owned(), problem.clone(), remedy.clone()]);
    }
    table.print();
    Ok(())
}

/// Prints the age of each current archive. A stale one is among the findings.
fn report_archives(reports: &[ArchiveReport]) {
    for report in reports {
        if let ArchiveState::Current(age) = report.state {
            let age = count(age.as_secs(), "second");
            say!("The newest recoverable point of the {} is {age} old.", report.service);
        }
    }
}
