//! `quartet api`: any request of any service, for what has no command of its own.

use super::Session;
use super::input::{content_type, pair, payload, without_bom};
use crate::cluster::Service;
use crate::http::Request;
use crate::output;
use crate::terminal::ChunkAligner;

#[derive(Debug, clap::Args)]
pub(crate) struct ApiArgs {
    /// Service to send the request to.
    service: Service,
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
    let known = ["GET", "PUT", "POST", "DELETE", "PATCH", "HEAD"];
    let found = known.into_iter().find(|method| method.eq_ignore_ascii_case(text));
    found.ok_or_else(|| format!("expected one of {}", known.join(", ")))
}

/// Prints the answer as it comes: one without an end until somebody stops it.
pub(crate) async fn run(session: &Session, args: ApiArgs) -> anyhow::Result<()> {
    let path = format!("/{}", args.path.trim_start_matches('/'));
    let mut request = Request::new(args.method, session.url(args.service, &path));
    let mut headers = args.headers;
    if let Some(data) = &args.data {
        let body = payload(data)?;
        let given = headers.iter().position(|(name, _)| name.eq_ignore_ascii_case("content-type"));
        let kind = match given {
            Some(at) => headers.remove(at).1,
            None => content_type(without_bom(&body)).to_owned(),
        };
        request = request.body(kind, body);
    }
    for (name, value) in headers {
        request = request.header(name, value.trim());
    }
    let mut answer = session.http.stream(request).await?;
    let mut aligner = ChunkAligner::default();
    while let Some(chunk) = answer.chunk().await? {
        output::bytes(&aligner.push(&chunk));
    }
    output::bytes(&aligner.finish());
    Ok(())
}
