//! Creates requests from the route patterns of `api`.

use std::marker::PhantomData;

use http::Method;

use super::Request;
use crate::Error;
use crate::http::{Client, Path, Query};

/// Creates the requests of one service. `names` fill the placeholders of `route`, in order.
#[derive(Clone, Debug)]
pub(crate) struct RequestFactory(pub(crate) Client);

impl RequestFactory {
    pub(crate) fn get<T>(&self, route: &'static str, names: &[&str]) -> Request<T> {
        self.request(Method::GET, Path::fill(route, names))
    }

    pub(crate) fn put<T>(&self, route: &'static str, names: &[&str]) -> Request<T> {
        self.request(Method::PUT, Path::fill(route, names))
    }

    pub(crate) fn post<T>(&self, route: &'static str, names: &[&str]) -> Request<T> {
        self.request(Method::POST, Path::fill(route, names))
    }

    pub(crate) fn patch<T>(&self, route: &'static str, names: &[&str]) -> Request<T> {
        self.request(Method::PATCH, Path::fill(route, names))
    }

    pub(crate) fn delete<T>(&self, route: &'static str, names: &[&str]) -> Request<T> {
        self.request(Method::DELETE, Path::fill(route, names))
    }

    /// A request for one key of either store.
    pub(crate) fn key<T>(&self, method: Method, route: &'static str, key: &[u8]) -> Request<T> {
        // Proxies may merge or drop empty segments, so the slashes of such a key are encoded.
        let path = match str::from_utf8(key) {
            Ok(key) if key.contains('/') && key.split('/').any(str::is_empty) => {
                Path::fill(route, &[key])
            }
            _ => Path::key(route, key),
        };
        self.request(method, path)
    }

    fn request<T>(&self, method: Method, path: Result<Path, Error>) -> Request<T> {
        let call = path.map(|path| self.0.call(method, path)).map_err(|error| error.detail);
        Request { call, query: Query::new(), response: PhantomData }
    }
}
