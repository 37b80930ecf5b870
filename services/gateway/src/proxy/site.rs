//! The requests that a site takes before any route: ACME challenges, and plain HTTP to redirect.

use std::sync::Arc;

use api::problem::Code;
use chassis::fast_path::ResponseFuture;
use chassis::problem::Problem;
use chassis::proxy::{Body, respond};
use http::header::{CONTENT_TYPE, LOCATION};
use http::uri::Authority;
use http::{HeaderValue, Request, Response, StatusCode};

use super::application;
use super::built_in::is_read;
use super::errors::invalid_target;
use crate::acme::Acme;
use crate::gateway::Gateway;
use crate::message::target;
use crate::sites::Sites;

#[derive(Clone)]
pub(crate) struct SiteHandler {
    pub gateway: Gateway,
    pub sites: Arc<Sites>,
}

impl SiteHandler {
    pub(crate) fn matches(&self, request: &Request<Body>) -> bool {
        // A gateway without sites serves challenges too, because another may load a site first.
        challenge_token(request).is_some() || self.needs_redirect(request)
    }

    fn needs_redirect(&self, request: &Request<Body>) -> bool {
        !self.sites.is_empty()
            && !self.gateway.shared.proxies.is_https(request.headers(), request.extensions())
            && self.sites.requires_https(request)
    }

    pub(crate) fn handle(&self, request: Request<Body>) -> ResponseFuture {
        let Some(token) = challenge_token(&request).map(str::to_owned) else {
            return Box::pin(std::future::ready(self.redirect(&request)));
        };
        let Self { gateway, sites } = self.clone();
        Box::pin(async move {
            match sites.acme.challenge_response(&token).await {
                Some(body) => plain_text(body),
                // A route may lead to another ACME client.
                None => application::handle(&gateway, request).await,
            }
        })
    }

    fn redirect(&self, request: &Request<Body>) -> Response<Body> {
        let uri = request.uri();
        let target = match target::host(uri, request.version(), request.headers()) {
            Ok(target) => target,
            Err(error) => return respond::<Body>(Err(invalid_target(error))),
        };
        let http_port =
            target.authority.and_then(|text| Authority::try_from(text.as_bytes()).ok()?.port_u16());
        let host = target.host.unwrap_or_default();
        let mut location = match self.sites.listeners.redirect_port(http_port.unwrap_or(80)) {
            443 => format!("https://{host}"),
            port => format!("https://{host}:{port}"),
        };
        // `OPTIONS *` and `CONNECT` have no path.
        location.push_str(if uri.path().starts_with('/') { uri.path() } else { "/" });
        if let Some(query) = uri.query() {
            location.extend(["?", query]);
        }
        let response = Response::builder().status(StatusCode::PERMANENT_REDIRECT);
        let response = response.header(LOCATION, location.into_bytes()).body(Body::empty());
        respond(
            response
                .map_err(|_| Problem::new(Code::InvalidRequest, "the request's URL is invalid")),
        )
    }
}

fn plain_text(text: String) -> Response<Body> {
    let mut response = Response::new(Body::from(text));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

fn challenge_token(request: &Request<Body>) -> Option<&str> {
    Acme::challenge_token(request.uri().path()).filter(|_| is_read(request.method()))
}
