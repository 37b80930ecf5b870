//! Named objects that have settings: topics, subscriptions, queues, routes, methods and instances.

use std::marker::PhantomData;

use http::header::{IF_MATCH, IF_NONE_MATCH};
use serde::Serialize;
use serde_json::Value;

use super::{NoContent, Request, RequestFactory};

/// Builds the requests for one object with settings of the type `Spec`. A read returns a `View`,
/// and a write returns a `Saved`.
#[derive(Debug)]
pub struct Resource<Spec, View, Saved = View> {
    factory: RequestFactory,
    route: &'static str,
    names: Vec<String>,
    /// The fields of `Spec`, if the object has others that a `put` must keep.
    spec_fields: Option<&'static [&'static str]>,
    types: PhantomData<fn(Spec, View) -> Saved>,
}

impl<T> Request<T> {
    /// Applies the write only if the key or the object has this ETag.
    pub fn if_match(self, etag: Option<&str>) -> Self {
        self.header(IF_MATCH.as_str(), etag)
    }

    /// Applies the write only if the key or the object does not exist.
    pub fn if_absent(self) -> Self {
        self.header(IF_NONE_MATCH.as_str(), Some("*"))
    }
}

impl RequestFactory {
    pub(crate) fn resource<Spec, View, Saved>(
        &self,
        route: &'static str,
        names: &[&str],
    ) -> Resource<Spec, View, Saved> {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        Resource { factory: self.clone(), route, names, spec_fields: None, types: PhantomData }
    }
}

impl<Spec: Serialize, View, Saved> Resource<Spec, View, Saved> {
    /// Reads the object.
    pub fn get(&self) -> Request<View> {
        self.factory.get(self.route, &self.names())
    }

    /// Creates a topic, subscription or queue with the default settings. An existing one keeps its own.
    pub fn create(&self) -> Request<Saved> {
        self.factory.put(self.route, &self.names())
    }

    /// Creates the object or replaces all the settings that `Spec` has.
    pub fn put(&self, spec: &Spec) -> Request<Saved> {
        let request = self.factory.put(self.route, &self.names()).json(spec);
        match self.spec_fields {
            Some(fields) => request.replace_fields(fields),
            None => request,
        }
    }

    /// Creates the object or replaces all its settings, which only the server validates. They may
    /// include fields that `Spec` does not have.
    pub fn put_json(&self, spec: &Value) -> Request<Saved> {
        self.factory.put(self.route, &self.names()).json(spec)
    }

    /// Changes some settings with a JSON merge patch (RFC 7396).
    pub fn patch(&self, patch: &Value) -> Request<Saved> {
        let request = self.factory.patch(self.route, &self.names());
        request.body("application/merge-patch+json", patch.to_string())
    }

    /// Deletes the object.
    pub fn delete(&self) -> Request<NoContent> {
        self.factory.delete(self.route, &self.names())
    }

    /// Makes [`Resource::put`] keep the settings other than `fields`.
    pub(crate) const fn with_spec_fields(mut self, fields: &'static [&'static str]) -> Self {
        self.spec_fields = Some(fields);
        self
    }

    fn names(&self) -> Vec<&str> {
        self.names.iter().map(String::as_str).collect()
    }
}
