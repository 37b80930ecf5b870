//! Client of the coordinator's native API, for applications, the CLI and tests.
//!
//! Quartet's own services use [`crate::etcd`] instead, so that a real etcd can replace the
//! coordinator.

mod contender;
mod kv;
mod leases;
mod lock_guard;
mod locks;
mod prefix_watch;
mod registration;
mod renewal;
mod requests;
mod watch;

use api::coordinator::{
    Cluster, CompactReply, RegisterRequest, Registered, SERVICE_WATCH, ServiceInstances,
    ServiceList,
};
use http::Method;

use crate::Error;
use crate::http::{Client, Events, Path, Query};
use crate::request::RequestFactory;

pub use contender::Contender;
pub use kv::{Condition, GetOptions, ListOptions, Value};
pub use lock_guard::LockGuard;
pub use prefix_watch::{Change, PrefixWatch, SnapshotCause};
pub use registration::{Registration, RegistrationGuard};
pub use requests::CoordinatorRequests;
pub use watch::{Watch, WatchItem};

/// Client of a coordinator, directly or through the gateway (`http://host:8080/coordinator`).
/// Clones share connections.
#[derive(Clone, Debug)]
pub struct Coordinator {
    http: Client,
}

impl Coordinator {
    #[must_use]
    pub const fn new(http: Client) -> Self {
        Self { http }
    }

    /// Builds prepared requests, which cover more operations and options than the methods of this
    /// type and give access to the unparsed response.
    #[must_use]
    pub fn requests(&self) -> CoordinatorRequests {
        CoordinatorRequests(RequestFactory(self.http.clone()))
    }

    /// Registers an instance of a service.
    pub async fn register(
        &self,
        service: &str,
        instance: &str,
        request: &RegisterRequest,
    ) -> Result<Registered, Error> {
        self.requests().instance(service, instance).put(request).fetch().await
    }

    /// Sends a heartbeat for an instance with a TTL check.
    ///
    /// # Errors
    ///
    /// Returns `service-not-found` if the registration has expired.
    pub async fn heartbeat(&self, service: &str, instance: &str) -> Result<Registered, Error> {
        self.requests().heartbeat(service, instance).fetch().await
    }

    /// Deregisters an instance.
    ///
    /// # Errors
    ///
    /// Returns `service-not-found` if the instance is not registered.
    pub async fn deregister(&self, service: &str, instance: &str) -> Result<(), Error> {
        self.requests().instance(service, instance).delete().send().await.map(drop)
    }

    /// Lists the services.
    pub async fn services(&self) -> Result<ServiceList, Error> {
        self.requests().services().fetch().await
    }

    /// Lists the instances of a service, optionally filtered by health.
    pub async fn service(
        &self,
        service: &str,
        healthy: Option<bool>,
    ) -> Result<ServiceInstances, Error> {
        self.requests().service(service, healthy).parse_as().fetch().await
    }

    /// Watches the instances of a service.
    pub async fn watch_service(&self, service: &str) -> Result<Events, Error> {
        self.watch_service_tagged(service, &[]).await
    }

    /// Lists the services, counting only the instances that have all of `tags`.
    pub async fn services_tagged(&self, tags: &[String]) -> Result<ServiceList, Error> {
        self.requests().services_tagged(tags).fetch().await
    }

    /// Lists the instances of a service that have all of `tags`, optionally filtered by health.
    pub async fn service_tagged(
        &self,
        service: &str,
        healthy: Option<bool>,
        tags: &[String],
    ) -> Result<ServiceInstances, Error> {
        self.requests().service_tagged(service, healthy, tags).parse_as().fetch().await
    }

    /// Watches the instances of a service that have all of `tags`. An instance that loses one of
    /// the tags is reported with a `delete` event.
    ///
    /// # Errors
    ///
    /// Fails if the stream cannot be opened.
    pub async fn watch_service_tagged(
        &self,
        service: &str,
        tags: &[String],
    ) -> Result<Events, Error> {
        let path = Path::fill(SERVICE_WATCH, &[service])?;
        let query = tags.iter().fold(Query::new(), |query, tag| query.with("tag", tag));
        Events::open(self.http.call(Method::GET, path).query(query)).await.map(Events::failing_over)
    }

    /// Returns the cluster status: leader, members, log positions and sizes.
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.requests().cluster().fetch().await
    }

    /// Discards the key history before a revision.
    ///
    /// # Errors
    ///
    /// Fails if the revision is already compacted or in the future.
    pub async fn compact(&self, revision: u64) -> Result<CompactReply, Error> {
        self.requests().compact(revision).fetch().await
    }
}
