//! Reads the request stream of a streaming call: JSON documents that need not align with chunks.
//!
//! The body may be of any length and may be idle between documents. Each document has a size limit,
//! is charged to the memory budget, and must not stall if it is large.

use api::etcd::JsonSplitter;
use api::problem::Code;
use axum::body::{Body, BodyDataStream};
use chassis::budget::{Charge, SMALL_BYTES};
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;

use super::super::App;
use super::error::{self, EtcdError};

pub(super) struct RequestStream {
    body: BodyDataStream,
    splitter: JsonSplitter,
    charge: Charge,
    ended: bool,
    max_bytes: usize,
}

impl RequestStream {
    /// A single document may be up to `max_bytes` long.
    pub(super) fn new(body: Body, max_bytes: usize) -> Self {
        Self {
            body: body.into_data_stream(),
            splitter: JsonSplitter::default(),
            charge: Charge::current(),
            ended: false,
            max_bytes,
        }
    }

    /// Waits for the first document, until the node drains. An invalid one fails the call before
    /// the response stream starts.
    pub(super) async fn first<T: DeserializeOwned>(
        &mut self,
        app: &App,
    ) -> Result<Option<T>, EtcdError> {
        tokio::select! {
            biased;
            first = self.next() => first.map_err(|error| error.as_unknown()),
            () = app.draining().cancelled() => Err(error::STOPPED),
            () = app.quorum().lost(), if app.requires_leader => Err(error::NO_LEADER),
        }
    }

    /// Returns the next document, or `None` at the end of the body. It is cancel-safe.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>, EtcdError> {
        loop {
            let document = self.splitter.take();
            let pending = self.splitter.pending();
            if let Some(document) =
                document.map_err(|error| EtcdError::invalid_json::<T>(pending, &error))?
            {
                return Ok(Some(document));
            }
            if self.ended {
                if pending.is_empty() {
                    return Ok(None);
                }
                self.splitter = JsonSplitter::default();
                return Err(EtcdError::malformed("unexpected EOF"));
            }
            if pending.len() > self.max_bytes {
                return Err(error::TOO_LARGE);
            }
            let is_large = pending.len() as u64 > SMALL_BYTES;
            self.charge.resize(pending.len() as u64)?;
            match self.body.next().await {
                Some(Ok(bytes)) => self.splitter.push(&bytes),
                Some(Err(error)) => match chassis::extract::unreadable(&error) {
                    problem if problem.code() == Code::TooLarge => return Err(problem.into()),
                    problem if problem.code() == Code::RequestTimeout => {
                        if is_large {
                            return Err(problem.into());
                        }
                    }
                    // Treat a broken body as its end. If the client has disconnected, the response
                    // is dropped as well.
                    _ => self.ended = true,
                },
                None => self.ended = true,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use serde_json::Value;

    use super::*;

    fn documents(chunks: &[&'static str]) -> RequestStream {
        let chunks: Vec<_> =
            chunks.iter().map(|chunk| Ok::<_, std::convert::Infallible>(*chunk)).collect();
        RequestStream::new(Body::from_stream(stream::iter(chunks)), 100)
    }

    #[tokio::test]
    async fn documents_are_found_at_any_chunk_boundary() {
        let mut documents = documents(&["{\"a\"", ":1}{\"b\":2}\n", " {\"c\":", "3}", "\n"]);
        for expected in ["{\"a\":1}", "{\"b\":2}", "{\"c\":3}"] {
            let value: Value = documents.next().await.unwrap().unwrap();
            assert_eq!(value.to_string(), expected);
        }
        assert_eq!(documents.next::<Value>().await, Ok(None));
    }

    #[tokio::test]
    async fn body_may_exceed_document_limit() {
        let mut documents = documents(&[
            "{\"a\":1}                                                           ",
            "                                                                     \n",
            "                                                                     \n",
            "\n{\"b\":2}",
            "                                                                     \n",
        ]);
        for expected in ["{\"a\":1}", "{\"b\":2}"] {
            let value: Value = documents.next().await.unwrap().unwrap();
            assert_eq!(value.to_string(), expected);
        }
        assert_eq!(documents.next::<Value>().await, Ok(None));
    }

    #[tokio::test]
    async fn invalid_or_oversized_document_is_rejected() {
        assert!(documents(&["{bad"]).next::<Value>().await.is_err());
        assert!(documents(&["{\"a\":"]).next::<Value>().await.is_err());
        let long: &'static str = "\"0123456789012345678901234567890123456789012345678901234567890123456789012345678901234567890123456789";
        assert_eq!(documents(&[long]).next::<Value>().await, Err(error::TOO_LARGE));
    }
}
