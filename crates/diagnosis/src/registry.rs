//! The registered services whose health checks fail, including those of Consul clients.

use api::coordinator::latest::ServiceInstances;
use api::coordinator::{SERVICES as SERVICES_PATH, ServiceList};
use erased::join_all;

use crate::optional::{Omission, OptionalQueries};
use crate::text::path_segment;
use crate::{Fetcher, SERVICES};

const SUBJECT: &str = "health checks";
/// Maximum number of services whose instances are read.
const MAX_SERVICES: usize = 20;

/// The services with an instance that does not pass its check.
#[derive(Debug, Default)]
pub(crate) struct UnhealthyServices {
    pub(crate) services: Vec<ServiceInstances>,
    /// The number of further such services.
    pub(crate) unread: usize,
    pub(crate) omissions: Vec<Omission>,
}

impl UnhealthyServices {
    /// Queries the coordinator at `base`. Quartet's own services have other checks.
    pub(crate) async fn fetch(fetcher: &Fetcher, base: &str) -> Self {
        let queries = OptionalQueries::new(fetcher, base);
        let list: Option<ServiceList> = queries.get(SUBJECT, SERVICES_PATH).await;
        let mut paths = Vec::new();
        for summary in list.into_iter().flat_map(|list| list.services) {
            if summary.healthy < summary.instances && !SERVICES.contains(&&*summary.service) {
                paths.push(format!("{SERVICES_PATH}/{}", path_segment(&summary.service)));
            }
        }
        let mut requests = Vec::new();
        for path in paths.iter().take(MAX_SERVICES) {
            requests.push(queries.get::<ServiceInstances>(SUBJECT, path));
        }
        let services = join_all(requests).await.into_iter().flatten().collect();
        let unread = paths.len().saturating_sub(MAX_SERVICES);
        Self { services, unread, omissions: queries.into_omissions() }
    }
}
