//! HTTP calls to a replica, and the classification of their outcomes.

use reqwest::{RequestBuilder, Response};

use super::record::{Position, WriteOutcome};

/// A complete response.
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) text: String,
    /// The version of the record.
    pub(super) version: Option<Position>,
    /// The session token, which the client sends back unchanged.
    pub(super) session: Option<String>,
    pub(super) node: String,
}

/// Sends a request. Without a response, the error tells whether the request may have taken effect.
pub(super) async fn send(request: RequestBuilder) -> Result<Reply, WriteOutcome> {
    match request.send().await {
        Ok(response) => read(response).await.ok_or(WriteOutcome::Unknown),
        Err(error) if error.is_connect() => Err(WriteOutcome::Rejected),
        Err(_) => Err(WriteOutcome::Unknown),
    }
}

async fn read(response: Response) -> Option<Reply> {
    let headers = response.headers().clone();
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    Some(Reply {
        status: response.status().as_u16(),
        version: header("etag").and_then(position),
        session: header("x-session").map(str::to_owned),
        node: header("x-served-by").unwrap_or_default().to_owned(),
        text: response.text().await.ok()?,
    })
}

impl Reply {
    /// Returns the outcome of a write.
    pub(super) fn outcome(&self) -> WriteOutcome {
        match self.status {
            200..300 => WriteOutcome::Done,
            // These statuses guarantee that the write had no effect.
            400..500 | 503 | 507 => WriteOutcome::Rejected,
            _ => WriteOutcome::Unknown,
        }
    }

    /// Returns the result of a successful read: the value and version, or `Some(None)` for a
    /// missing key.
    pub(super) fn found(&self) -> Option<Option<(String, Position)>> {
        match self.status {
            200 => Some(Some((self.text.clone(), self.version?))),
            404 if self.text.contains("key-not-found") => Some(None),
            _ => None,
        }
    }
}

/// Parses a position such as `7:18342`, with or without quotes.
pub(super) fn position(text: &str) -> Option<Position> {
    let (epoch, index) = text.trim_matches('"').split_once(':')?;
    Some(Position { epoch: epoch.parse().ok()?, index: index.parse().ok()? })
}
