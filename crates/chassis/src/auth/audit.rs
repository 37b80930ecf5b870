//! What administrators did: a line in the log for each of their requests, whatever came of it.

use http::{Request, StatusCode};

/// A request that only administrators may make.
#[derive(Debug)]
pub struct Act {
    who: String,
    method: String,
    path: String,
}

impl Act {
    /// `who`: the name of a token, or of a user where a service has its own.
    pub fn new<B>(who: &str, request: &Request<B>) -> Self {
        let path = request.uri().path().chars().take(500).collect();
        Self { who: who.to_owned(), method: request.method().to_string(), path }
    }

    /// Writes it down, with what came of it. Looks are many and change nothing.
    pub fn log(&self, status: StatusCode) {
        let Self { who, method, path } = self;
        if method == "GET" || method == "HEAD" {
            return;
        }
        let status = status.as_u16();
        tracing::info!(target: "audit", who, method, path, status, "admin request");
    }
}
