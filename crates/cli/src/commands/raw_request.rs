//! `quartet api`: sends an arbitrary HTTP request to a service.

use client::http::{Path, Query};

use super::Session;
use super::input::{content_type, pair, payload, without_bom};
use crate::cluster::Service;
use crate::http::HttpError;
use crate::output;
use crate::terminal::ChunkAligner;

#[derive(Debug, clap::Args)]
pub(crate) struct ApiArgs {
    /// Service to send the request to.
    pub(crate) service: Service,
    /// HTTP method: GET, PUT, POST, DELETE, PATCH or HEAD.
    #[arg(value_parser = method)]
    method: &'static str,
    /// Percent-encoded path and query, as listed on the service's /docs page.
    path: String,
    /// Request body, or - to read it from stdin. It is sent byte for byte.
    data: Option<String>,
    /// Request header (repeatable).
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = pair)]
    headers: Vec<(String, String)>,
}

fn method(text: &str) -> Result<&'static str, String> {
    let methods = ["GET", "PUT", "POST", "DELETE", "PATCH", "HEAD"];
    let found = methods.into_iter().find(|method| method.eq_ignore_ascii_case(text));
    found.ok_or_else(|| format!("expected one of {}", methods.join(", ")))
}

/// Streams the response body to stdout. An event stream runs until the user interrupts it.
pub(crate) async fn run(session: &Session, args: ApiArgs) -> anyhow::Result<()> {
    let path = format!("/{}", args.path.trim_start_matches('/'));
    let body = args.data.as_deref().map(payload).transpose()?;
    let mut headers = args.headers;
    let given = headers.iter().position(|(name, _)| name.eq_ignore_ascii_case("content-type"));
    let media_type = given.filter(|_| body.is_some()).map(|at| headers.remove(at).1);
    let url = session.url(args.service, &path);
    crate::url::split(&url).map_err(anyhow::Error::msg)?;
    let (path, query) = path.split_once('?').unwrap_or((&path, ""));
    let client = session.unchecked_client(args.service)?;
    let mut call = client.call(args.method.parse()?, Path::encoded(path)).query(Query::raw(query));
    for (name, value) in headers {
        call = call.header(&name, value.trim());
    }
    if let Some(body) = body.filter(|body| !body.is_empty()) {
        let media_type = media_type.as_deref().unwrap_or_else(|| content_type(without_bom(&body)));
        call = call.body(media_type, body);
    }
    let mut response = call.stream().await.map_err(HttpError::from)?;
    let mut aligner = ChunkAligner::default();
    while let Some(chunk) = response.chunk().await? {
        output::bytes(&aligner.push(&chunk));
    }
    output::bytes(&aligner.finish());
    Ok(())
}
