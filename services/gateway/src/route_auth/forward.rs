//! Forward auth: another service decides from the headers of a request.

use std::time::Duration;

use api::gateway::latest::ForwardAuthSpec;
use api::problem::Code;
use chassis::problem::Problem;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, Version};
use telemetry::trace;

use super::remote::{InvalidUrl, Remote};
use super::{AuthContext, Denial, Identity};
use crate::message::body::full;
use crate::message::headers::{X_FORWARDED_HOST, is_same_name, remove_all, to_client, to_upstream};

const DEFAULT_TIMEOUT_MS: u64 = 5_000;
/// A denial with a longer body is relayed without it.
const MAX_BODY_BYTES: usize = 64 * 1024;

/// The headers in which authentication services expect the method and the target of the request.
static METHOD_HEADERS: [HeaderName; 2] =
    [HeaderName::from_static("x-forwarded-method"), HeaderName::from_static("x-original-method")];
static TARGET_HEADERS: [HeaderName; 2] =
    [HeaderName::from_static("x-forwarded-uri"), HeaderName::from_static("x-original-uri")];

#[derive(Debug)]
pub(super) struct ForwardAuth {
    pub(super) service: Remote,
    /// The headers that are copied from the service's response to the upstream's request.
    copied: Vec<HeaderName>,
    timeout: Duration,
}

/// Returns the headers that are copied from the service's response to the upstream's request.
pub(crate) fn copied_headers(spec: &ForwardAuthSpec) -> impl Iterator<Item = HeaderName> {
    spec.headers.iter().filter_map(|name| name.parse().ok())
}

impl ForwardAuth {
    pub(super) fn new(spec: &ForwardAuthSpec) -> Result<Self, InvalidUrl> {
        Ok(Self {
            service: Remote::parse(&spec.url)?,
            copied: copied_headers(spec).collect(),
            timeout: Duration::from_millis(spec.timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS)),
        })
    }

    /// Asks the service, and adds the headers of its response to `identity`.
    pub(super) async fn check(
        &self,
        head: &Parts,
        context: &AuthContext<'_>,
        identity: &mut Identity,
    ) -> Result<(), Denial> {
        let mut headers = describe(head, context);
        identity.apply(&mut headers);
        let response = self.service.get(context.upstreams, headers, MAX_BODY_BYTES, self.timeout);
        let (mut head, body) = response.await.map_err(|cause| self.failed(&cause))?.into_parts();
        match head.status.as_u16() {
            200..300 => {
                for name in &self.copied {
                    for value in head.headers.get_all(name) {
                        identity.headers.append(name, value.clone());
                    }
                }
                identity.reserved.clone_from(&self.copied);
                Ok(())
            }
            300..500 => {
                to_client(&mut head.headers);
                head.headers.remove(CONTENT_LENGTH);
                if body.is_none() {
                    head.headers.remove(CONTENT_ENCODING);
                }
                head.version = Version::HTTP_11;
                let response = Response::from_parts(head, full(body.unwrap_or_default()));
                Err(Denial::Response(Box::new(response)))
            }
            _ => Err(self.failed(&format!("it returned {}", head.status)).into()),
        }
    }

    fn failed(&self, cause: &str) -> Problem {
        tracing::warn!(url = ?self.service, cause, "the authentication service failed");
        Problem::new(Code::Unavailable, "the route's authentication service failed; retry shortly")
    }
}

/// Returns the headers of the client's request, with its method, host and target as the gateway routed
/// them.
fn describe(head: &Parts, context: &AuthContext<'_>) -> HeaderMap {
    let mut headers = head.headers.clone();
    headers.remove(X_FORWARDED_HOST);
    to_upstream(&mut headers, &context.downstream, context.pseudonym, head.version);
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    for (names, value) in [(&METHOD_HEADERS, head.method.as_str()), (&TARGET_HEADERS, target)] {
        remove_all(&mut headers, |name| names.iter().any(|own| is_same_name(name, own)));
        let value = HeaderValue::from_bytes(value.as_bytes()).ok();
        headers.extend(names.iter().filter_map(|name| Some((name.clone(), value.clone()?))));
    }
    if trace::is_recorded() {
        trace::inject_traceparent(&mut headers);
    }
    headers
}
