//! The measured requests, in the native API and in the etcd-compatible API.

use bytes::Bytes;
use http::{Method, Request};
use serde_json::json;

use super::dataset::{KEYS, VALUE_BYTES, key, put, value};
use crate::etcd_api::{encode, prefix_range};
use crate::events::StreamFormat;
use crate::load::{Requests, get, post_json, request};
use crate::systems::System;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Put,
    /// A linearizable read.
    Get,
    /// A read of the receiving node's local state.
    SerializableGet,
    /// A serializable read, with all connections going to one node.
    OneNodeGet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Api {
    /// etcd's JSON API, with base64-encoded keys and values.
    V3,
    /// The native API, where the body is the value.
    V1,
}

impl Operation {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Put => "put, linearizable",
            Self::Get => "get, linearizable",
            Self::SerializableGet => "get, serializable",
            Self::OneNodeGet => "get, one node",
        }
    }
}

impl Api {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::V3 => "/v3/kv",
            Self::V1 => "/v1/kv",
        }
    }

    /// Returns the APIs that `system` serves.
    pub(super) const fn of(system: System) -> &'static [Self] {
        match system {
            System::Quartet => &[Self::V3, Self::V1],
            System::Etcd => &[Self::V3],
            _ => &[],
        }
    }

    pub(super) const fn watch_path(self) -> &'static str {
        match self {
            Self::V3 => "/v3/watch",
            Self::V1 => "/v1/watch",
        }
    }

    /// Returns a request to watch the keys under `directory/`, and the format of its response.
    pub(super) fn watch(self, directory: &str) -> (Request<Bytes>, StreamFormat) {
        let path = self.watch_path();
        match self {
            Self::V3 => {
                let body = json!({ "create_request": prefix_range(directory) });
                (post_json(path, &body), StreamFormat::EtcdWatch)
            }
            Self::V1 => (get(&format!("{path}?prefix={directory}/")), StreamFormat::Watch),
        }
    }

    pub(super) fn put(self, key: &str, value: &str) -> Request<Bytes> {
        match self {
            Self::V3 => post_json("/v3/kv/put", &put(key, value)),
            Self::V1 => request(Method::PUT, &format!("/v1/kv/{key}"), value.to_owned()),
        }
    }

    pub(super) fn requests(self, operation: Operation) -> Requests {
        let min_body = match (operation, self) {
            (Operation::Put, _) => 0,
            (_, Self::V1) => VALUE_BYTES,
            // The body contains at least the base64-encoded value.
            (_, Self::V3) => VALUE_BYTES / 3 * 4,
        };
        Requests::new((0..KEYS).map(|number| self.request(operation, number)), min_body)
    }

    fn request(self, operation: Operation, number: usize) -> Request<Bytes> {
        let key = key(number);
        let range = |body| post_json("/v3/kv/range", &body);
        match (self, operation) {
            (_, Operation::Put) => self.put(&key, &value(number)),
            (Self::V3, Operation::Get) => range(json!({ "key": encode(&key) })),
            (Self::V3, _) => range(json!({ "key": encode(&key), "serializable": true })),
            (Self::V1, Operation::Get) => get(&format!("/v1/kv/{key}")),
            (Self::V1, _) => get(&format!("/v1/kv/{key}?consistency=serializable")),
        }
    }
}
