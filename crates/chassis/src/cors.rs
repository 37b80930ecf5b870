//! CORS policies, evaluated by tower-http.
//!
//! A `CorsLayer` in the request path would respond to every `OPTIONS` request itself, always with 200.
//! The gateway must proxy those that are not preflights, and each compatible API has its own status.
//! A [`Policy`] therefore runs the layer on a request's CORS headers and returns the resulting response
//! headers, and the service decides which response gets them.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use tower::{Layer as _, Service as _, service_fn};
use tower_http::cors::{
    AllowCredentials, AllowHeaders, AllowMethods, AllowOrigin, CorsLayer, Vary,
    preflight_request_headers,
};

/// The entry of [`Rules::origins`] that allows every origin.
pub(crate) const ANY: &str = "*";

/// The settings of a [`Policy`].
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// Allowed origins, or `*`. Case and a default port are ignored.
    pub origins: Vec<String>,
    /// Responds with the request's origin even if all origins are allowed, instead of with `*`.
    pub echo_origin: bool,
    /// Allowed methods. If empty, the requested method is allowed.
    pub methods: Vec<Method>,
    /// Allowed request headers. If empty, the requested headers are allowed.
    pub headers: Vec<HeaderName>,
    /// Response headers that scripts may read.
    pub expose: Vec<HeaderName>,
    /// Allows cookies and other credentials.
    pub credentials: bool,
    /// Time for which a browser may cache a preflight response.
    pub max_age: Option<Duration>,
}

/// Computes the CORS headers of responses. An origin that is not allowed gets only `Vary`.
#[derive(Clone, Debug)]
pub struct Policy {
    preflight: CorsLayer,
    actual: CorsLayer,
    /// The headers for a request without `Origin`, and for every request if `is_wildcard`.
    default: Headers,
    is_wildcard: bool,
}

impl Policy {
    /// Compiles the rules.
    #[must_use]
    pub fn new(rules: Rules) -> Self {
        let Rules { origins, echo_origin, methods, headers, expose, credentials, max_age } = rules;
        let allows_any = origins.iter().any(|origin| origin == ANY);
        let is_wildcard = allows_any && !echo_origin;
        let mut actual = match is_wildcard {
            true => CorsLayer::new().allow_origin(AllowOrigin::any()).vary(Vary::list([])),
            false if allows_any => {
                CorsLayer::new().allow_origin(AllowOrigin::mirror_request()).vary([ORIGIN])
            }
            false => CorsLayer::new().allow_origin(listed(&origins)).vary([ORIGIN]),
        };
        // With a constant `true`, tower-http panics if a user has listed the header name `*`.
        actual = actual.allow_credentials(AllowCredentials::predicate(move |_, _| credentials));
        let mut preflight = actual.clone();
        if methods.is_empty() || headers.is_empty() {
            preflight = preflight.vary(Vary::list(preflight_request_headers()));
        }
        preflight = preflight.allow_methods(if methods.is_empty() {
            AllowMethods::mirror_request()
        } else {
            AllowMethods::list(methods)
        });
        preflight = preflight.allow_headers(if headers.is_empty() {
            AllowHeaders::mirror_request()
        } else {
            AllowHeaders::list(headers)
        });
        if let Some(max_age) = max_age {
            preflight = preflight.max_age(max_age);
        }
        let actual = actual.expose_headers(expose);
        let default = evaluate(&actual, Method::GET, HeaderMap::new());
        Self { preflight, actual, default, is_wildcard }
    }

    /// The headers of the response to a preflight request with these headers.
    #[must_use]
    pub fn preflight_headers(&self, request: &HeaderMap) -> Headers {
        let copy = |name: HeaderName| request.get(&name).cloned().map(|value| (name, value));
        let preflight = preflight_request_headers().filter_map(copy).collect();
        let preflight = evaluate(&self.preflight, Method::OPTIONS, preflight);
        // tower-http omits the exposed headers from a preflight response, but the services include them.
        let actual = self.response_headers(request);
        let exposed = actual.iter().filter(|(name, _)| *name == ACCESS_CONTROL_EXPOSE_HEADERS);
        Headers { list: preflight.iter().chain(exposed).cloned().collect(), is_preflight: true }
    }

    /// The headers of the response to any other request with these headers.
    #[must_use]
    pub fn response_headers(&self, request: &HeaderMap) -> Headers {
        match request.get(ORIGIN) {
            Some(origin) if !self.is_wildcard => {
                let request = HeaderMap::from_iter([(ORIGIN, origin.clone())]);
                evaluate(&self.actual, Method::GET, request)
            }
            _ => self.default.clone(),
        }
    }
}

fn listed(origins: &[String]) -> AllowOrigin {
    let origins: Vec<_> = origins.iter().map(|origin| normalize(origin)).collect();
    AllowOrigin::predicate(move |origin, _| {
        origin.to_str().is_ok_and(|origin| origins.contains(&normalize(origin)))
    })
}

/// An origin as browsers serialize it: in lower case and without a default port (RFC 6454 §6.2).
pub(crate) fn normalize(origin: &str) -> String {
    let origin = origin.to_ascii_lowercase();
    let port = if origin.starts_with("https:") { ":443" } else { ":80" };
    origin.strip_suffix(port).unwrap_or(&origin).to_owned()
}

/// Runs `layer` on a request with an empty response, and returns the headers that it adds.
fn evaluate(layer: &CorsLayer, method: Method, headers: HeaderMap) -> Headers {
    let is_preflight = method == Method::OPTIONS;
    let mut request = Request::new(());
    *request.method_mut() = method;
    *request.headers_mut() = headers;
    let empty = service_fn(|_: Request<()>| ready(Ok::<_, Infallible>(Response::new(()))));
    let response = layer.layer(empty).call(request).now_or_never();
    let Ok(response) = response.expect("the origin check is synchronous");
    let is_allowed = response.headers().contains_key(ACCESS_CONTROL_ALLOW_ORIGIN);
    let headers = response.headers().iter().filter(|(name, _)| is_allowed || *name == VARY);
    let mut list: Vec<_> =
        headers.map(|(name, value)| (name.clone(), spaced(name, value))).collect();
    list.sort_by_key(|(name, _)| *name != ACCESS_CONTROL_ALLOW_ORIGIN);
    Headers { list: list.into(), is_preflight }
}

/// tower-http separates list items with a bare comma. The compatible APIs add a space, as etcd does.
fn spaced(name: &HeaderName, value: &HeaderValue) -> HeaderValue {
    // An origin is not a list, although it may contain a comma.
    if name == ACCESS_CONTROL_ALLOW_ORIGIN {
        return value.clone();
    }
    let Ok(list) = value.to_str() else { return value.clone() };
    let items: Vec<&str> = list.split(',').map(str::trim).collect();
    HeaderValue::try_from(items.join(", ")).unwrap_or_else(|_invalid| value.clone())
}

/// The CORS headers for one response.
#[derive(Clone, Debug)]
pub struct Headers {
    list: Arc<[(HeaderName, HeaderValue)]>,
    is_preflight: bool,
}

impl Headers {
    /// The names and values.
    pub fn iter(&self) -> impl Iterator<Item = &(HeaderName, HeaderValue)> {
        self.list.iter()
    }

    /// Adds the headers to a response that has no CORS headers. Its `Vary` values are kept.
    pub fn append_to(&self, response: &mut HeaderMap) {
        for (name, value) in self.iter() {
            response.append(name, value.clone());
        }
    }

    /// Replaces the CORS headers of a response, such as those that an upstream has set.
    pub fn replace_in(&self, response: &mut HeaderMap) {
        response.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
        response.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
        response.remove(ACCESS_CONTROL_EXPOSE_HEADERS);
        if self.is_preflight {
            response.remove(ACCESS_CONTROL_ALLOW_METHODS);
            response.remove(ACCESS_CONTROL_ALLOW_HEADERS);
            response.remove(ACCESS_CONTROL_MAX_AGE);
        }
        self.append_to(response);
    }
}

/// The request that a browser announces in a preflight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preflight<'a> {
    /// The value of `Access-Control-Request-Method`.
    pub method: &'a str,
    /// The value of `Access-Control-Request-Headers`, or the empty string.
    pub headers: &'a str,
}

impl<'a> Preflight<'a> {
    /// Returns `None` unless the request is `OPTIONS` with an origin and a requested method.
    #[must_use]
    pub fn parse(method: &Method, headers: &'a HeaderMap) -> Option<Self> {
        if method != Method::OPTIONS || !headers.contains_key(ORIGIN) {
            return None;
        }
        let text = |name: HeaderName| headers.get(name)?.to_str().ok();
        Some(Self {
            method: text(ACCESS_CONTROL_REQUEST_METHOD)?,
            headers: text(ACCESS_CONTROL_REQUEST_HEADERS).unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use http::header::{AUTHORIZATION, ETAG, LOCATION};

    use super::*;

    const SHOP: &str = "https://shop.example";

    fn rules(origin: &str) -> Rules {
        Rules { origins: vec![origin.to_owned()], ..Rules::default() }
    }

    fn request(origin: &'static str) -> HeaderMap {
        let value = HeaderValue::from_static;
        HeaderMap::from_iter([
            (ORIGIN, value(origin)),
            (ACCESS_CONTROL_REQUEST_METHOD, value("PUT")),
            (ACCESS_CONTROL_REQUEST_HEADERS, value("x-a")),
        ])
    }

    /// Sorted lines, without the prefix `access-control-`.
    fn lines(headers: &Headers) -> Vec<String> {
        let line = |(name, value): &(HeaderName, HeaderValue)| {
            format!("{name}: {}", value.to_str().unwrap()).replace("access-control-", "")
        };
        let mut lines: Vec<_> = headers.iter().map(line).collect();
        lines.sort();
        lines
    }

    #[test]
    fn preflight_is_granted_only_to_listed_origin() {
        let max_age = Some(Duration::from_secs(600));
        let rules = Rules { credentials: true, max_age, ..rules("https://Shop.example:443") };
        let policy = Policy::new(rules);
        let vary = "vary: origin, request-method, request-headers";
        let expected = [
            "allow-credentials: true",
            "allow-headers: x-a",
            "allow-methods: PUT",
            "allow-origin: https://shop.example",
            "max-age: 600",
            vary,
        ];
        assert_eq!(lines(&policy.preflight_headers(&request(SHOP))), expected);
        for other in ["https://shop.example:8443", "http://shop.example", "null"] {
            assert_eq!(lines(&policy.preflight_headers(&request(other))), [vary]);
            assert_eq!(lines(&policy.response_headers(&request(other))), ["vary: origin"]);
        }
        assert_eq!(lines(&policy.response_headers(&HeaderMap::new())), ["vary: origin"]);
    }

    #[test]
    fn wildcard_policy_has_constant_headers_without_vary() {
        let policy = Policy::new(Rules {
            methods: vec![Method::GET, Method::PUT],
            headers: vec![AUTHORIZATION],
            expose: vec![ETAG, LOCATION],
            ..rules(ANY)
        });
        for request in [request(SHOP), HeaderMap::new()] {
            let preflight = [
                "allow-headers: authorization",
                "allow-methods: GET, PUT",
                "allow-origin: *",
                "expose-headers: etag, location",
            ];
            assert_eq!(lines(&policy.preflight_headers(&request)), preflight);
            let actual = ["allow-origin: *", "expose-headers: etag, location"];
            assert_eq!(lines(&policy.response_headers(&request)), actual);
        }
    }

    #[test]
    fn upstream_headers_are_replaced_and_its_vary_is_kept() {
        let policy = Policy::new(Rules { echo_origin: true, ..rules(ANY) });
        let value = HeaderValue::from_static;
        let mut response = HeaderMap::from_iter([
            (ACCESS_CONTROL_ALLOW_ORIGIN, value("https://other.example")),
            (ACCESS_CONTROL_ALLOW_CREDENTIALS, value("true")),
            (VARY, value("accept")),
        ]);
        policy.response_headers(&request(SHOP)).replace_in(&mut response);
        assert_eq!(response[ACCESS_CONTROL_ALLOW_ORIGIN], SHOP);
        assert_eq!(response.get_all(VARY).iter().collect::<Vec<_>>(), ["accept", "origin"]);
        assert_eq!(response.len(), 3);
    }

    #[test]
    fn credentials_with_wildcard_header_name_do_not_panic() {
        let any = vec![HeaderName::from_static("*")];
        let rules = Rules { credentials: true, headers: any.clone(), expose: any, ..rules(SHOP) };
        let headers = Policy::new(rules).preflight_headers(&request(SHOP));
        assert_eq!(lines(&headers)[..2], ["allow-credentials: true", "allow-headers: *"]);
    }

    #[test]
    fn options_without_origin_or_requested_method_is_not_preflight() {
        let complete = request(SHOP);
        let expected = Preflight { method: "PUT", headers: "x-a" };
        assert_eq!(Preflight::parse(&Method::OPTIONS, &complete), Some(expected));
        assert_eq!(Preflight::parse(&Method::GET, &complete), None);
        for missing in [ORIGIN, ACCESS_CONTROL_REQUEST_METHOD] {
            let mut headers = complete.clone();
            headers.remove(missing);
            assert_eq!(Preflight::parse(&Method::OPTIONS, &headers), None);
        }
    }
}
