//! Decides whether a browser's request is served.

use std::time::Duration;

use api::headers::HEALTH_CHECK;
use api::problem::Code;
use http::{HeaderName, Method, Request};

use super::hosts::{AllowedHosts, host_of, is_loopback};
use super::request::{Initiator, Signs, authority, loads_script, may_be_link};
use super::settings::Browser;
use super::{Checked, Client, Rules, Scope};
use crate::cors::{self, ANY, Policy, Preflight, normalize};
use crate::problem::Problem;
use crate::request_info::{self, RequestInfo};

/// The pages of every service, in addition to the index.
const PAGES: [&str; 7] =
    ["/docs", "/openapi.json", "/livez", "/healthz", "/readyz", "/metrics", "/version"];
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);
/// Maximum length of an origin or host name in an error message.
const MAX_QUOTED_CHARS: usize = 300;

/// The browser checks of one listener.
#[derive(Debug)]
pub(crate) enum Guard {
    /// Rejects every browser and health check, both of which send requests on behalf of others.
    Closed,
    /// Applies the settings of the client listener.
    Configured(Box<Access>),
}

impl Guard {
    pub(crate) fn new(
        service: &'static str,
        advertise: &str,
        settings: &Browser,
        rules: &Rules,
    ) -> Self {
        let hosts =
            settings.hosts.iter().chain(&rules.hosts).map(String::as_str).chain([advertise]);
        Self::Configured(Box::new(Access {
            service,
            hosts: AllowedHosts::new(hosts),
            origins: settings.origins.clone(),
            cors: Policy::new(cors::Rules {
                origins: settings.origins.clone(),
                expose: vec![HeaderName::from_static(ANY)],
                max_age: Some(PREFLIGHT_MAX_AGE),
                ..cors::Rules::default()
            }),
            rules: rules.clone(),
        }))
    }

    /// Admits or rejects a request, and marks it as [`Checked`] if it goes to another service.
    pub(crate) fn check<B>(
        &self,
        request: &mut Request<B>,
        signs: Signs,
    ) -> Result<Client, Problem> {
        if let Self::Configured(access) = self
            && access.is_exempt(request)
        {
            return Ok(Client::Exempt);
        }
        if matches!(self, Self::Closed) && request.headers().contains_key(HEALTH_CHECK) {
            let detail =
                "the peer listener does not serve health checks; check the address in `listen`";
            return Err(Problem::new(Code::Forbidden, detail));
        }
        if !signs.is_browser() {
            let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
            return Ok(if is_read { Client::Reader } else { Client::Exempt });
        }
        let Self::Configured(access) = self else {
            let detail = "the peer listener does not serve browsers; use the address in `listen`";
            return Err(Problem::new(Code::Forbidden, detail));
        };
        let client = access.admit(request)?;
        if access.below_mount(request.uri().path()).is_some() {
            match client {
                Client::Browser => Checked::Host.mark(request.headers_mut()),
                Client::Cors(_) | Client::Preflight(_) => {
                    Checked::Origin.mark(request.headers_mut());
                }
                Client::Exempt | Client::Reader | Client::Delegated => {}
            }
        }
        Ok(client)
    }
}

/// The compiled `[browser]` settings and [`Rules`] of a service.
#[derive(Debug)]
pub(crate) struct Access {
    service: &'static str,
    hosts: AllowedHosts,
    origins: Vec<String>,
    cors: Policy,
    rules: Rules,
}

impl Access {
    /// Only the fast path proxies to users' applications. The router may have the same pattern.
    fn is_exempt<B>(&self, request: &Request<B>) -> bool {
        let route = || request.extensions().get::<RequestInfo>()?.route;
        self.rules.exempt_route.is_some_and(|exempt| route() == Some(exempt))
    }

    fn admit<B>(&self, request: &Request<B>) -> Result<Client, Problem> {
        let headers = request.headers();
        let path = request.uri().path();
        let checked = Checked::of(headers);
        let initiator = Initiator::of(request);
        if let Initiator::CrossOrigin(origin) = initiator {
            if is_listed(&self.origins, origin) {
                return Ok(match Preflight::parse(request.method(), headers) {
                    Some(_) => Client::Preflight(self.cors.preflight_headers(headers)),
                    None => Client::Cors(self.cors.response_headers(headers)),
                });
            }
            let is_in_scope =
                self.scope(path).is_some_and(|scope| is_listed(&scope.origins, origin));
            if is_in_scope || checked == Some(Checked::Origin) {
                return Ok(Client::Delegated);
            }
            if !(may_be_link(request) && self.is_page(request)) {
                return Err(self.reject_origin(origin, path));
            }
        }
        let host = host_of(authority(request));
        let is_secure = request_info::is_secure(request.extensions());
        if !(checked.is_some() || is_secure || self.hosts.contains(&host)) {
            return Err(self.reject_host(&host));
        }
        if loads_script(headers) && !self.is_page(request) {
            let detail =
                "API responses cannot be loaded as scripts; read stored values with `fetch`";
            return Err(Problem::new(Code::Forbidden, detail));
        }
        let has_side_effect = self.rules.unsafe_reads.iter().any(|prefix| is_below(path, prefix));
        if initiator == Initiator::Unknown && has_side_effect && !is_loopback(&host) {
            let detail = "this request has a side effect, and the browser did not disclose which \
                          page sent it; use HTTPS, localhost, or a client such as curl";
            return Err(Problem::new(Code::Forbidden, detail));
        }
        Ok(Client::Browser)
    }

    fn scope(&self, path: &str) -> Option<&Scope> {
        self.rules.scopes.iter().find(|scope| is_below(path, scope.path))
    }

    /// The path that a proxied service receives.
    fn below_mount<'a>(&self, path: &'a str) -> Option<&'a str> {
        let mount = self.rules.mounts.iter().find(|mount| is_below(path, mount))?;
        path.strip_prefix(*mount)
    }

    fn is_page<B>(&self, request: &Request<B>) -> bool {
        let path = request.uri().path();
        let own_path = self.below_mount(path).unwrap_or(path);
        // The root of a compatible API may take its parameters from the query.
        let is_index = matches!(own_path, "" | "/") && request.uri().query().is_none();
        is_index
            || PAGES.iter().any(|page| is_below(own_path, page))
            || self.rules.pages.iter().any(|page| is_below(path, page))
    }

    fn reject_origin(&self, origin: &str, path: &str) -> Problem {
        let service = self.service;
        let scope = self.scope(path).map(|scope| format!("{} or ", scope.setting));
        let detail = format!(
            "requests from web pages of the origin {} are not allowed; add the origin to \
             {}browser.origins of the {service}, or enter the URL in the address bar",
            quoted(origin),
            scope.unwrap_or_default(),
        );
        Problem::new(Code::Forbidden, detail)
    }

    fn reject_host(&self, host: &str) -> Problem {
        let detail = format!(
            "browsers may not use the host name {}, because it could be the result of DNS \
             rebinding; add it to browser.hosts of the {}, or use an IP address or localhost",
            quoted(host),
            self.service,
        );
        Problem::new(Code::Misdirected, detail)
    }
}

fn is_listed(origins: &[String], origin: &str) -> bool {
    let origin = normalize(origin);
    origins.iter().any(|listed| listed == ANY || normalize(listed) == origin)
}

fn is_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn quoted(text: &str) -> String {
    format!("`{}`", text.chars().take(MAX_QUOTED_CHARS).collect::<String>())
}
