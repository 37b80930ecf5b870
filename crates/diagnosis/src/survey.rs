//! Collects the state of a cluster and runs the checks on it.

use std::collections::BTreeMap;
use std::time::SystemTime;

use api::gateway::latest::RouteView;
use api::problem::Code;
use api::replica::{ReplicationStatus, Verification};
use api::{broker, coordinator};
use client::Error;
use erased::{SortErased as _, boxed, join_all};
use serde::de::DeserializeOwned;

use crate::checks::growth::{StoredData, check_growth};
use crate::checks::{
    conflicts, credentials, disks, gateway, instances, kafka, nodes, open_routes, queues, services,
    subscriptions, trace_export,
};
use crate::gauges::{NodeGauges, Scrape};
use crate::node::{Nodes, Target};
use crate::optional::Omission;
use crate::registry::UnhealthyServices;
use crate::text::count;
use crate::workload::{BrokerLists, Workload};
use crate::{
    Access, ArchiveReport, ExportTests, Fetcher, Finding, GatewayState, describe, unregistered,
};

/// The coordinator's cluster status through the gateway. etcd does not serve it.
const COORDINATOR_CLUSTER: &str = "/coordinator/v1/cluster";

/// The result of a query; `None` if it was not sent.
pub(crate) type Queried<T> = Option<Result<T, Error>>;

/// The state of a cluster at one moment.
#[derive(Debug)]
pub struct Survey {
    /// The gateway's own state.
    pub gateway: GatewayState,
    /// The responses of the individual nodes.
    pub nodes: Nodes,
    /// All queues.
    pub queues: Queried<broker::QueueList>,
    /// All topics.
    pub topics: Queried<broker::TopicList>,
    workload: Workload,
    unhealthy_services: UnhealthyServices,
    gauges: Vec<NodeGauges>,
    credential_findings: Vec<Finding>,
    /// The start of the survey.
    now: SystemTime,
    storage_limits: Queried<broker::StorageLimitList>,
    coordinator: Queried<coordinator::ClusterResponse>,
    broker: Queried<broker::Cluster>,
    digests: Queried<Verification>,
    /// URLs of the nodes that serve other hosts without authentication.
    unauthenticated: Vec<String>,
    archives: Vec<ArchiveReport>,
    is_direct: bool,
    /// The gateway's routes with all of their settings.
    routes: Vec<RouteView>,
}

impl Survey {
    /// Queries the services, and `targets` individually.
    #[boxed]
    pub async fn collect(
        fetcher: &Fetcher,
        gateway: GatewayState,
        targets: Vec<Target>,
        access: Access<'_>,
    ) -> Self {
        #[expect(clippy::disallowed_methods, reason = "the CLI has no injectable clock")]
        let now = SystemTime::now();
        // A list reads from the leader of every queue or partition.
        let list_fetcher = fetcher.with_timeout(fetcher.timeout() * 2);
        let lists = async {
            let Some(base) = base_url(fetcher, access, &targets, "broker").await else {
                return (None, None);
            };
            let (lists, storage_limits) = tokio::join!(
                Box::pin(BrokerLists::fetch(&list_fetcher, &base, now)),
                list_fetcher.json(&base, broker::STORAGE_LIMITS),
            );
            (Some(lists), Some(storage_limits))
        };
        let digests = async {
            let base = base_url(fetcher, access, &targets, "replica").await;
            query(fetcher, base, "/v1/replication/verify").await
        };
        let (
            nodes,
            (coordinator, broker),
            (lists, storage_limits),
            unhealthy_services,
            scrapes,
            digests,
            unauthenticated,
            archives,
        ) = tokio::join!(
            Nodes::fetch(fetcher, targets.clone()),
            Box::pin(clusters(fetcher, access, &targets)),
            Box::pin(lists),
            Box::pin(registry(fetcher, &list_fetcher, access, &targets)),
            Box::pin(Scrape::fetch(fetcher, &targets, access)),
            Box::pin(digests),
            unauthenticated(fetcher, &targets),
            Box::pin(ArchiveReport::fetch(fetcher, &targets)),
        );
        let mut credential_findings = credentials::check_credentials(&scrapes, now);
        let unlisted = unregistered::brokers(fetcher, response(&broker), &targets);
        credential_findings.extend(Box::pin(unlisted).await);
        let (queues, topics, workload) = match lists {
            Some(lists) => (Some(lists.queues), Some(lists.topics), lists.workload),
            None => (None, None, Workload::default()),
        };
        Self {
            gateway,
            nodes,
            queues,
            topics,
            workload,
            unhealthy_services,
            gauges: NodeGauges::of(&scrapes),
            credential_findings,
            now,
            storage_limits,
            coordinator,
            broker,
            digests,
            unauthenticated,
            archives,
            is_direct: matches!(access, Access::Direct),
            routes: Vec::new(),
        }
    }

    /// Adds the routes with all of their settings, which the check for open routes needs.
    #[must_use]
    pub fn with_routes(self, routes: Vec<RouteView>) -> Self {
        Self { routes, ..self }
    }

    /// Adds the results of testing the span exporters. Without them, only failed exports are reported.
    #[must_use]
    pub fn with_export_tests(mut self, tests: ExportTests) -> Self {
        tests.apply(&mut self.gateway.readiness, &mut self.nodes);
        self
    }

    /// Returns the state of the continuous backup of each service.
    #[must_use]
    pub fn archives(&self) -> &[ArchiveReport] {
        &self.archives
    }

    /// Runs all checks. Errors come before warnings.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let Self { gateway: state, nodes: reports, .. } = self;
        let mut findings =
            gateway::check_availability(&state.availability, &state.services_in_use());
        findings.extend(gateway::check_missing_services(state));
        findings.extend(gateway::check_upstreams(&state.upstreams, reports));
        findings.extend(open_routes::check_open_routes(&self.routes, &state.upstreams));
        findings.extend(nodes::check_nodes(state, reports, &self.unauthenticated));
        findings.extend(conflicts::check_memberships(reports));
        findings.extend(trace_export::check_trace_export(&state.readiness, reports));

        findings.extend(self.query_failure(COORDINATOR_CLUSTER, &self.coordinator));
        let coordinator =
            reports.coordinator().or_else(|| Some(&response(&self.coordinator)?.cluster));
        if let Some(cluster) = coordinator {
            findings.extend(services::check_coordinators(cluster));
        }
        findings.extend(self.query_failure("/broker/v1/cluster", &self.broker));
        let broker = reports.broker().or_else(|| response(&self.broker));
        if let Some(cluster) = broker {
            findings.extend(services::check_brokers(cluster));
        }
        findings.extend(self.query_failure("/broker/v1/queues", &self.queues));
        findings.extend(self.query_failure("/broker/v1/topics", &self.topics));
        findings.extend(self.workload_findings());
        findings.extend(instances::check_instances(&self.unhealthy_services));
        findings.extend_from_slice(&self.credential_findings);
        findings.extend(disks::check_disks(&self.gauges));

        let endpoints = reports.reports.iter().filter(|report| report.target.endpoint.is_some());
        let replicas: Vec<(&str, &ReplicationStatus)> = endpoints
            .filter_map(|report| Some((report.target.url.as_str(), report.replica()?)))
            .collect();
        findings.extend(replicas.iter().flat_map(|(_, status)| services::check_replica(status)));
        findings.extend(services::check_replica_groups(&replicas));
        findings.extend(conflicts::check_primaries(&replicas));
        findings.extend(self.query_failure("/replica/v1/replication/verify", &self.digests));
        if let Some(digests) = response(&self.digests) {
            findings.extend(services::check_digests(digests));
        }
        findings.extend(self.archives.iter().filter_map(ArchiveReport::finding));
        // An error, such as a missing leader, usually explains the failed queries.
        if !findings.iter().any(|finding| finding.grave) {
            findings.extend(self.skipped_checks());
        }
        findings.sort_erased_by_key(|finding| !finding.grave);
        findings
    }

    /// Returns observations that need no action, each as a sentence.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let discovered = self.gateway.discovered_services();
        for service in ["coordinator", "broker", "replica"] {
            if !self.is_direct && !discovered.contains(service) {
                notes.push(format!("The gateway knows no {service}, so none was checked."));
            }
        }
        for Omission { subject, reason, .. } in
            self.omissions().filter(|omission| omission.is_denied)
        {
            notes.push(format!("The token cannot check the {subject}: {reason}."));
        }
        for node in self.gauges.iter().filter(|node| node.discarded_entries > 0) {
            notes.push(format!(
                "{}/v1/replication/discarded lists {} that a failover has discarded.",
                node.url,
                count(node.discarded_entries, "write")
            ));
        }
        notes
    }

    fn workload_findings(&self) -> Vec<Finding> {
        let Self { workload, now, .. } = self;
        let data = self.stored_data();
        let mut topics = BTreeMap::new();
        for topic in data.topics {
            topics.insert(topic.name.as_str(), topic);
        }
        let mut findings =
            subscriptions::check_subscriptions(&workload.subscriptions, &topics, *now);
        findings.extend(queues::check_queues(data.queues, workload));
        findings.extend(kafka::check_groups(workload, &topics));
        findings.extend(kafka::check_transactions(&workload.transactions));
        findings.extend(check_growth(&data));
        findings
    }

    fn omissions(&self) -> impl Iterator<Item = &Omission> {
        self.workload.omissions.iter().chain(&self.unhealthy_services.omissions)
    }

    /// Reports the failed queries to the services that the gateway knows.
    fn skipped_checks(&self) -> Vec<Finding> {
        let discovered = self.gateway.discovered_services();
        let mut findings = Vec::new();
        for (service, omissions) in [
            ("broker", &self.workload.omissions),
            ("coordinator", &self.unhealthy_services.omissions),
        ] {
            for Omission { subject, reason, is_denied } in omissions {
                if !is_denied && discovered.contains(service) {
                    let problem = format!("not all {subject} were checked: {reason}");
                    let remedy =
                        format!("Run `quartet doctor` again, or check the {service}'s log.");
                    findings
                        .push(Finding { inconclusive: true, ..Finding::warning(problem, &remedy) });
                }
            }
        }
        findings
    }

    fn stored_data(&self) -> StoredData<'_> {
        let brokers = self.gauges.iter().filter(|node| node.service == "broker");
        StoredData {
            topics: response(&self.topics).map(|list| list.topics.as_slice()).unwrap_or_default(),
            queues: response(&self.queues).map(|list| list.queues.as_slice()).unwrap_or_default(),
            limits: response(&self.storage_limits),
            coordinator: response(&self.coordinator),
            disk_bytes: brokers.map(|node| node.disk_bytes).filter(|bytes| *bytes > 0).min(),
        }
    }

    /// Reports a failed query. [`gateway::check_availability`] reports a service without nodes.
    fn query_failure<T>(&self, path: &str, queried: &Queried<T>) -> Option<Finding> {
        let error: &Error = queried.as_ref()?.as_ref().err()?;
        let status = error.status.map(|status| status.as_u16());
        let mut problem = format!("{path}: {}", describe(error));
        // Direct queries are untraced.
        if !self.is_direct
            && let Some(trace) = &error.trace_id
        {
            problem = format!("{problem}\ntrace ID: {trace}");
        }
        let inconclusive =
            |problem, remedy| Finding { inconclusive: true, ..Finding::error(problem, remedy) };
        Some(match status {
            _ if error.known_code() == Some(Code::NoEndpoint) => return None,
            Some(404) if path == COORDINATOR_CLUSTER => return None,
            Some(200..=299) => Finding::warning(
                format!("{path}: {error}"),
                "Use the same version of the CLI, the gateway and the services.",
            ),
            Some(401 | 403) => {
                inconclusive(problem, "Use a token with the role `read` in that service.")
            }
            None | Some(504) => inconclusive(problem, "Check the log of that service."),
            Some(_) => Finding::error(problem, "Check the log of that service."),
        })
    }
}

fn response<T>(queried: &Queried<T>) -> Option<&T> {
    queried.as_ref()?.as_ref().ok()
}

/// Queries the status of the coordinator and of the broker.
async fn clusters(
    fetcher: &Fetcher,
    access: Access<'_>,
    targets: &[Target],
) -> (Queried<coordinator::ClusterResponse>, Queried<broker::Cluster>) {
    let Access::Gateway(url) = access else {
        // The reports of the nodes have the rest of the status, but not the settings.
        let base = base_url(fetcher, access, targets, "coordinator").await;
        let coordinator = query(fetcher, base, "/v1/cluster").await;
        return (coordinator.filter(Result::is_ok), None);
    };
    tokio::join!(
        query(fetcher, Some(format!("{url}/coordinator")), "/v1/cluster"),
        query(fetcher, Some(format!("{url}/broker")), "/v1/cluster"),
    )
}

async fn registry(
    fetcher: &Fetcher,
    list_fetcher: &Fetcher,
    access: Access<'_>,
    targets: &[Target],
) -> UnhealthyServices {
    match base_url(fetcher, access, targets, "coordinator").await {
        Some(base) => UnhealthyServices::fetch(list_fetcher, &base).await,
        None => UnhealthyServices::default(),
    }
}

async fn base_url(
    fetcher: &Fetcher,
    access: Access<'_>,
    targets: &[Target],
    service: &str,
) -> Option<String> {
    if let Access::Gateway(url) = access {
        return Some(format!("{url}/{service}"));
    }
    let usable =
        targets.iter().filter(|target| target.service == service && target.is_in_rotation());
    let urls = usable.map(|target| target.url.clone()).collect();
    fetcher.first_ready(urls).await
}

async fn query<T: DeserializeOwned>(
    fetcher: &Fetcher,
    base: Option<String>,
    path: &str,
) -> Queried<T> {
    Some(fetcher.json(&base?, path).await)
}

async fn unauthenticated(fetcher: &Fetcher, targets: &[Target]) -> Vec<String> {
    let anonymous = &fetcher.with_authorization(None);
    let mut probes = Vec::new();
    for Target { url, endpoint, .. } in targets {
        let host = url.split_once("://").map_or("", |(_, host)| host);
        let is_local = ["127.", "localhost", "[::1]"].iter().any(|prefix| host.starts_with(prefix));
        if endpoint.is_some() && !is_local {
            probes.push(
                async move { anonymous.get(url, "/metrics").await.ok().map(|_| url.clone()) },
            );
        }
    }
    join_all(probes).await.into_iter().flatten().collect()
}
