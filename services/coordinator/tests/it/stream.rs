//! A reader for streaming responses: etcd's JSON lines and SSE.

use client::http::EventParser;
use reqwest::{RequestBuilder, Response};
use serde_json::Value;
use simulator::http::execute;
use testkit::TIMEOUT;

pub(crate) struct StreamReader {
    response: Response,
    buffer: String,
}

impl StreamReader {
    pub(crate) async fn open(request: RequestBuilder) -> Self {
        let response = tokio::time::timeout(TIMEOUT, execute(request)).await.unwrap().unwrap();
        assert_eq!(response.status(), 200);
        Self { response, buffer: String::new() }
    }

    pub(crate) async fn next(&mut self) -> String {
        loop {
            if let Some((line, rest)) = self.buffer.split_once('\n') {
                let line = line.to_owned();
                self.buffer = rest.to_owned();
                return line;
            }
            let chunk = tokio::time::timeout(TIMEOUT, self.response.chunk()).await;
            let chunk = chunk.expect("a chunk arrives in time").unwrap();
            let chunk = chunk.expect("the stream stays open");
            self.buffer.push_str(str::from_utf8(&chunk).unwrap());
        }
    }

    /// Reads one message of a `/v3` stream, and removes its header.
    pub(crate) async fn message(&mut self) -> Value {
        let mut value: Value = serde_json::from_str(&self.next().await).unwrap();
        if let Some(result) = value["result"].as_object_mut() {
            result.remove("header");
        }
        value["result"].take()
    }

    /// Reads one server-sent event.
    pub(crate) async fn event(&mut self) -> Event {
        // A new parser does not remember earlier ids, so tests see which events carry one.
        let mut parser = EventParser::default();
        loop {
            parser.push((self.next().await + "\n").as_bytes());
            if let Some(event) = parser.take().unwrap() {
                let id = (!event.id.is_empty()).then(|| event.id.parse().unwrap());
                let data = serde_json::from_str(&event.data).unwrap();
                return Event { id, name: event.event, data };
            }
        }
    }

    /// Reads the next event, skipping bookmarks.
    pub(crate) async fn change(&mut self) -> Event {
        loop {
            let event = self.event().await;
            if event.name != "bookmark" {
                return event;
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) id: Option<u64>,
    pub(crate) name: String,
    pub(crate) data: Value,
}
