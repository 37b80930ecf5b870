//! etcd authentication: exchanges a user name and password for a token, and logs in again when the
//! token is rejected.
//!
//! A token expires after some minutes without use, when the user's password or roles change, and
//! when etcd restarts. The client therefore does not track expiry and relies on the server's
//! rejection.
//!
//! **Invariant:** concurrent calls whose token is rejected share one login. Neither the
//! cancellation nor the deadline of the call that started the login ends it.
//!
//! **Invariant:** neither the password nor the token appears in `Debug` output or error messages.

use std::fmt;
use std::sync::Arc;

use api::etcd::{AuthenticateResponse, PasswordRequest};
use api::problem::Code;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use http::HeaderValue;
use mutex::Mutex;
use resilience::deadline::{of_caller, within, without_caller};
use serde::Serialize;
use telemetry::trace::WithContext as _;

use super::failover::{Failover, Request, Resend, decode};
use crate::credentials::{NodeCertificate, Reload};
use crate::http::SpanPolicy;
use crate::{BoxError, Error, Outcome};

/// The gRPC status codes with which etcd reports problems of authentication.
const INVALID_ARGUMENT: u32 = 3;
const FAILED_PRECONDITION: u32 = 9;
const UNAUTHENTICATED: u32 = 16;

/// The name and password of an etcd user.
#[derive(Clone, PartialEq, Eq, Serialize)]
#[serde(into = "PasswordRequest")]
pub struct Credentials {
    name: String,
    password: String,
}

impl Credentials {
    /// Creates the credentials of the user `name`.
    #[must_use]
    pub fn new(name: impl Into<String>, password: impl Into<String>) -> Self {
        Self { name: name.into(), password: password.into() }
    }
}

impl From<Credentials> for PasswordRequest {
    fn from(Credentials { name, password }: Credentials) -> Self {
        Self { name, password, ..Self::default() }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("name", &self.name).finish_non_exhaustive()
    }
}

type ReadCredentials = dyn Fn() -> Result<Credentials, BoxError> + Send + Sync;

/// The credentials for the next login.
pub(super) struct CredentialsSource {
    current: Mutex<Credentials>,
    /// `None` for credentials that never change.
    read: Option<Box<ReadCredentials>>,
}

impl CredentialsSource {
    pub(super) fn new(initial: Credentials, read: Option<Box<ReadCredentials>>) -> Arc<Self> {
        Arc::new(Self { current: Mutex::new(initial), read })
    }

    fn current(&self) -> Credentials {
        self.current.lock().clone()
    }
}

impl Reload for CredentialsSource {
    fn reload(&self, _: &[NodeCertificate]) -> Result<bool, BoxError> {
        let Some(read) = &self.read else { return Ok(false) };
        let renewed = read()?;
        let mut current = self.current.lock();
        let has_changed = *current != renewed;
        *current = renewed;
        Ok(has_changed)
    }
}

/// An authentication token with the number of the login that produced it. It has no value while the
/// cluster has authentication disabled.
#[derive(Clone, Debug)]
pub(super) struct Token {
    login: u64,
    value: Option<HeaderValue>,
}

impl Token {
    pub(super) fn add_to(&self, request: &mut Request) {
        request.authorization.clone_from(&self.value);
    }
}

/// A login request whose result all concurrent calls share.
type Login = Shared<BoxFuture<'static, Result<Token, Arc<Error>>>>;

/// The login state of one user. Clones share the token.
#[derive(Clone)]
pub(super) struct Session {
    failover: Arc<Failover>,
    credentials: Arc<CredentialsSource>,
    /// The lock is never held across an await.
    logins: Arc<Mutex<Logins>>,
}

#[derive(Default)]
struct Logins {
    /// The number of logins that have started.
    count: u64,
    latest: Option<Login>,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("credentials", &self.credentials.current())
            .finish_non_exhaustive()
    }
}

impl Session {
    pub(super) fn new(failover: Arc<Failover>, credentials: Arc<CredentialsSource>) -> Self {
        Self { failover, credentials, logins: Arc::default() }
    }

    /// Returns a token other than `rejected`, and logs in if necessary.
    pub(super) async fn token(&self, rejected: Option<&Token>) -> Result<Token, Error> {
        let login = self.login(rejected.map(|token| token.login));
        let result = match of_caller() {
            None => login.await,
            Some(deadline) => within(deadline, login).await.map_err(|_expired| {
                let detail = "the deadline expired during the login to the coordinator";
                Error::local(Code::DeadlineExceeded, Outcome::NotDone, detail)
            })?,
        };
        result.map_err(|error| login_error(&error))
    }

    /// Returns the latest login if it is pending or usable, and otherwise starts a new one.
    fn login(&self, rejected: Option<u64>) -> Login {
        let mut logins = self.logins.lock();
        let is_usable = |login: &&Login| match login.peek() {
            Some(Ok(token)) => Some(token.login) != rejected,
            Some(Err(_)) => false,
            None => true,
        };
        if let Some(login) = logins.latest.as_ref().filter(is_usable) {
            return login.clone();
        }
        logins.count += 1;
        let next = log_in(Arc::clone(&self.failover), self.credentials.current(), logins.count);
        let next = SpanPolicy::current().apply(without_caller(next));
        let next = next.with_current_context().boxed().shared();
        // The callers poll the login too, so a node that is stopping can still log in to deregister.
        runtime::spawn_until_stop("etcd_login", next.clone().map(drop));
        logins.latest = Some(next.clone());
        next
    }
}

async fn log_in(
    failover: Arc<Failover>,
    credentials: Credentials,
    login: u64,
) -> Result<Token, Arc<Error>> {
    let request = Request::new("/v3/auth/authenticate", &credentials, Resend::Hedged)?;
    let response = match failover.send(&request, decode::<AuthenticateResponse>).await {
        Ok(served) => served.into_response::<AuthenticateResponse>(),
        // Authentication is disabled. Once it is enabled, the next call is rejected and triggers a
        // new login.
        Err(error) if error.etcd_code() == Some(FAILED_PRECONDITION) => {
            return Ok(Token { login, value: None });
        }
        Err(error) => return Err(error.into()),
    };
    let mut value = HeaderValue::try_from(response.token.into_bytes()).map_err(|_| {
        Error::invalid_response("the coordinator returned a token that is not a valid header value")
    })?;
    value.set_sensitive(true);
    Ok(Token { login, value: Some(value) })
}

/// Builds the error for a call whose login failed. The call itself was never sent.
fn login_error(error: &Error) -> Error {
    let detail = match error.etcd_code() {
        Some(INVALID_ARGUMENT) => {
            format!("the coordinator rejected the user name or password: {}", error.detail)
        }
        _ => error.detail.to_string(),
    };
    let mut copy = Error::invalid(detail);
    copy.status = error.status;
    copy.code.clone_from(&error.code);
    copy.trace_id.clone_from(&error.trace_id);
    copy.retry_after = error.retry_after;
    copy
}

/// Returns true if a request was rejected, without being executed, because its token is missing or
/// invalid. Two such errors share code 3 with invalid requests and differ only in their message.
pub(super) fn is_auth_failure(error: &Error) -> bool {
    const REASONS: [&str; 2] = ["user name is empty", "revision of auth store is old"];
    match error.etcd_code() {
        Some(UNAUTHENTICATED) => true,
        Some(INVALID_ARGUMENT) => REASONS.iter().any(|reason| error.detail.ends_with(reason)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_password_and_token() {
        let debug = format!("{:?}", Credentials::new("gateway", "hunter2"));
        assert!(debug.contains("gateway") && !debug.contains("hunter2"), "{debug}");
        let mut value = HeaderValue::from_static("secret.1");
        value.set_sensitive(true);
        let debug = format!("{:?}", Token { login: 1, value: Some(value) });
        assert!(!debug.contains("secret.1"), "{debug}");
    }

    #[test]
    fn only_authentication_errors_trigger_new_login() {
        let error = |code: u32, detail: &str| {
            let mut error = Error::invalid_response(detail);
            error.code = format!("etcd-{code}").into();
            error
        };
        assert!(is_auth_failure(&error(16, "etcdserver: invalid auth token")));
        assert!(is_auth_failure(&error(3, "etcdserver: user name is empty")));
        assert!(is_auth_failure(&error(3, "etcdserver: revision of auth store is old")));
        assert!(!is_auth_failure(&error(3, "etcdserver: key is not provided")));
        assert!(!is_auth_failure(&error(7, "etcdserver: permission denied")));
    }
}
