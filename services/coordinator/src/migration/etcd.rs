//! The connection to the source etcd: login, timeouts, and errors that name a remedy.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use api::etcd::protobuf::Message;
use api::etcd::{
    AuthStatusResponse, Blob, Empty, RangeRequest, RangeResponse, SnapshotResponse, StatusResponse,
    method,
};
use client::TlsConfig;
use client::etcd::{GrpcClient, GrpcCode, GrpcStatus, GrpcStream};
use erased::boxed;
use mutex::Mutex;

use super::error::MigrationError;
use crate::store::Revision;

/// The longest wait for a response, or for the next chunk of the snapshot.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The same for the first call, which a server of another protocol may never respond to.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";

pub(crate) struct Connection {
    /// URLs of members of one cluster. The first that works is used.
    pub(crate) endpoints: Vec<String>,
    pub(crate) tls: Arc<TlsConfig>,
    pub(crate) credentials: Option<Credentials>,
}

pub(crate) struct Credentials {
    pub(crate) user: String,
    pub(crate) password: String,
}

/// One member of the source cluster.
pub(super) struct Etcd<'a> {
    url: &'a str,
    pub(super) credentials: Option<&'a Credentials>,
    anonymous: GrpcClient,
    /// Has the latest token.
    client: Mutex<GrpcClient>,
}

impl<'a> Etcd<'a> {
    /// Connects to the first member that has a quorum and accepts the credentials.
    pub(super) async fn connect(connection: &'a Connection) -> Result<Self, MigrationError> {
        let mut endpoints = connection.endpoints.iter().peekable();
        loop {
            let url = endpoints.next().expect("there is at least one endpoint");
            let connected = within(CONNECT_TIMEOUT, Self::connect_to(url, connection)).await;
            match connected.map_err(|status| failure("connect to", url, &status)) {
                Err(error) if endpoints.peek().is_some() => {
                    telemetry::note!("{error}; trying the next endpoint");
                }
                result => return result,
            }
        }
    }

    async fn connect_to(url: &'a str, connection: &'a Connection) -> Result<Self, GrpcStatus> {
        let anonymous = GrpcClient::new(url, Arc::clone(&connection.tls))?;
        let credentials = connection.credentials.as_ref();
        let client = Mutex::new(anonymous.clone());
        let etcd = Self { url, credentials, anonymous, client };
        etcd.login().await?;
        // A snapshot is one member's state. After a linearizable read, it has all earlier writes.
        etcd.try_call::<RangeResponse>(method::RANGE, revision_request()).await?;
        let status: StatusResponse = etcd.try_call(method::STATUS, Empty {}).await?;
        telemetry::note!("connected to etcd {} at {url}", status.version);
        Ok(etcd)
    }

    #[boxed]
    async fn login(&self) -> Result<(), GrpcStatus> {
        let Some(Credentials { user, password }) = self.credentials else { return Ok(()) };
        let client = match within(TIMEOUT, self.anonymous.login(user, password)).await {
            Err(status) if status.message() == AUTH_NOT_ENABLED => self.anonymous.clone(),
            client => client?,
        };
        *self.client.lock() = client;
        Ok(())
    }

    fn client(&self) -> GrpcClient {
        self.client.lock().clone()
    }

    /// Makes a call, and retries it once if the token has expired or predates a change of a user.
    async fn try_call<R: Message + Send + Sync + 'static>(
        &self,
        method: &'static str,
        request: impl Message + Clone + Send + Sync + 'static,
    ) -> Result<R, GrpcStatus> {
        let is_expired = |status: &GrpcStatus| {
            status.code() == GrpcCode::Unauthenticated
                || status.message() == "etcdserver: revision of auth store is old"
        };
        match within(TIMEOUT, self.client().call(method, request.clone())).await {
            Err(status) if is_expired(&status) => self.login().await?,
            result => return result,
        }
        within(TIMEOUT, self.client().call(method, request)).await
    }

    /// Makes a read-only call. `action` completes the sentence "cannot ... etcd".
    pub(super) async fn call<R: Message + Send + Sync + 'static>(
        &self,
        action: &'static str,
        method: &'static str,
        request: impl Message + Clone + Send + Sync + 'static,
    ) -> Result<R, MigrationError> {
        self.try_call(method, request).await.map_err(|status| failure(action, self.url, &status))
    }

    /// Makes a read-only call for one user or role. Returns `None` if that has been deleted.
    pub(super) async fn get<R: Message + Send + Sync + 'static>(
        &self,
        method: &'static str,
        request: impl Message + Clone + Send + Sync + 'static,
    ) -> Result<Option<R>, MigrationError> {
        match self.try_call(method, request).await {
            Ok(response) => Ok(Some(response)),
            Err(status) if status.message().ends_with("name not found") => Ok(None),
            Err(status) => Err(failure("read a user or role of", self.url, &status)),
        }
    }

    /// Returns the current revision of the cluster.
    pub(super) async fn revision(&self) -> Result<Revision, MigrationError> {
        let response: RangeResponse =
            self.call("read the revision of", method::RANGE, revision_request()).await?;
        Ok(Revision(response.header.revision.0.cast_unsigned()))
    }

    /// Returns the authentication status. Its revision is 0 for etcd 3.4, which lacks the method.
    pub(super) async fn auth_status(&self) -> Result<AuthStatusResponse, MigrationError> {
        let failed = |status| failure("read the authentication status of", self.url, &status);
        match self.try_call(method::AUTH_STATUS, Empty {}).await {
            Err(status) if status.code() == GrpcCode::Unimplemented => {}
            response => return response.map_err(failed),
        }
        // Even the response to a failed login shows whether authentication is enabled.
        let (user, password) = match self.credentials {
            Some(Credentials { user, password }) => (user.as_str(), password.as_str()),
            None => ("", ""),
        };
        let enabled = match within(TIMEOUT, self.anonymous.login(user, password)).await {
            Ok(_) => true,
            Err(status) if status.code() == GrpcCode::InvalidArgument => true,
            Err(status) if status.message() == AUTH_NOT_ENABLED => false,
            Err(status) => return Err(failed(status)),
        };
        Ok(AuthStatusResponse { enabled, ..AuthStatusResponse::default() })
    }

    pub(super) async fn snapshot(&self) -> Result<GrpcStream<SnapshotResponse>, MigrationError> {
        let request = futures_util::stream::iter([Empty {}]);
        let stream = within(TIMEOUT, self.client().stream(method::SNAPSHOT, request)).await;
        stream.map_err(|status| failure("download a snapshot from", self.url, &status))
    }

    pub(super) async fn next_chunk(
        &self,
        stream: &mut GrpcStream<SnapshotResponse>,
    ) -> Result<Option<SnapshotResponse>, MigrationError> {
        let chunk = within(TIMEOUT, stream.message()).await;
        chunk.map_err(|status| failure("download a snapshot from", self.url, &status))
    }
}

fn revision_request() -> RangeRequest {
    RangeRequest { key: Blob("\0".into()), count_only: true, ..RangeRequest::default() }
}

async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, GrpcStatus>>,
) -> Result<T, GrpcStatus> {
    let elapsed = |_| {
        GrpcStatus::deadline_exceeded(format!("no response within {} seconds", timeout.as_secs()))
    };
    tokio::time::timeout(timeout, Box::pin(call)).await.map_err(elapsed)?
}

fn failure(action: &'static str, url: &str, status: &GrpcStatus) -> MigrationError {
    // The outer layers of a transport error say only "transport error".
    let root_cause = std::iter::successors(status.source(), |&error| error.source()).last();
    let cause = root_cause.map_or_else(|| status.message().to_owned(), ToString::to_string);
    let reason = format!("{cause}; {}", remedy(&cause, url.starts_with("https")));
    MigrationError::Etcd { action, url: url.to_owned(), reason }
}

/// Only the text distinguishes etcd's errors from those of TLS.
fn remedy(cause: &str, is_tls: bool) -> &'static str {
    let has = |texts: &[&str]| texts.iter().any(|text| cause.contains(text));
    if has(&["authentication failed"]) {
        "check --user and --password"
    } else if has(&["user name is empty", "permission denied", "user name not found"]) {
        "pass a user with the root role as --user, or its client certificate as --cert"
    } else if has(&["has been compacted"]) {
        "retry, with etcd's clients stopped"
    } else if has(&["etcdserver:"]) {
        "check that etcd is healthy, or migrate from a file that `etcdctl snapshot save` wrote"
    } else if has(&["not valid for name", "NotValidForName"]) {
        "use a host name or address that etcd's certificate lists"
    } else if has(&["invalid peer certificate"]) {
        "pass the CA that signed etcd's certificate as --cacert"
    } else if has(&["refused", "lookup address", "unreachable"]) {
        "check that etcd is running and that --from is its client URL"
    } else if is_tls {
        "check that this is etcd's client URL and that it uses TLS; if etcd requires a client \
         certificate, pass one that it trusts as --cert and --key"
    } else {
        "check that this is etcd's client URL; if it uses TLS, use https:// and --cacert"
    }
}
