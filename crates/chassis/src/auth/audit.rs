//! The audit log: one line for each administrative change, whatever its outcome.

use std::sync::atomic::{AtomicBool, Ordering};

use api::problem::Code;
use http::{Method, Request, StatusCode};

/// The pending audit record of an administrative request.
///
/// If the client disconnects, the request's future is dropped although the change may still be
/// applied. A record that is dropped before [`AuditRecord::log`] is therefore logged with status 499.
#[derive(Debug)]
pub struct AuditRecord {
    principal: String,
    method: Method,
    path: String,
    action: Option<String>,
    is_pending: AtomicBool,
}

impl AuditRecord {
    /// Starts a record. `principal` is the name of the token, or of the user in a service with its own
    /// users.
    pub fn new<B>(principal: &str, request: &Request<B>) -> Self {
        let method = request.method().clone();
        Self {
            principal: principal.to_owned(),
            path: request.uri().path().chars().take(500).collect(),
            action: None,
            is_pending: AtomicBool::new(method != Method::GET && method != Method::HEAD),
            method,
        }
    }

    /// Names the operation, for an API in which the method and the path do not.
    #[must_use]
    pub fn with_action(mut self, action: &str) -> Self {
        self.action = Some(action.to_owned());
        self
    }

    /// Logs the request with the status of its response. `GET` and `HEAD` are not logged.
    pub fn log(&self, status: StatusCode) {
        self.write(status.as_u16());
    }

    /// Drops the record of a request that turned out to be a read.
    pub fn discard(self) {
        self.is_pending.store(false, Ordering::Relaxed);
    }

    fn write(&self, status: u16) {
        if self.is_pending.swap(false, Ordering::Relaxed) {
            let method = self.method.as_str();
            let path = &self.path;
            let action = self.action.as_deref();
            tracing::info!(target: "audit", who = self.principal, method, path, action, status, "admin request");
        }
    }
}

impl Drop for AuditRecord {
    fn drop(&mut self) {
        self.write(Code::Cancelled.status());
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::{Debug, Write as _};
    use std::sync::{Arc, Mutex};

    use tracing::field::Field;
    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    use super::*;

    /// Collects the fields of all events.
    struct Recorder(Arc<Mutex<String>>);

    impl Subscriber for Recorder {
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }
        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }
        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
        fn event(&self, event: &Event<'_>) {
            event.record(&mut |field: &Field, value: &dyn Debug| {
                if matches!(field.name(), "path" | "status") {
                    write!(self.0.lock().unwrap(), "{value:?} ").unwrap();
                }
            });
        }
    }

    #[test]
    fn change_is_logged_once_even_if_its_request_is_dropped() {
        let log = Arc::new(Mutex::new(String::new()));
        let record = |method, path| {
            AuditRecord::new("ops", &Request::builder().method(method).uri(path).body(()).unwrap())
        };
        tracing::subscriber::with_default(Recorder(Arc::clone(&log)), || {
            record("PUT", "/completed").log(StatusCode::CREATED);
            drop(record("DELETE", "/dropped"));
            drop(record("GET", "/read"));
            record("POST", "/discarded").discard();
        });
        assert_eq!(*log.lock().unwrap(), r#""/completed" 201 "/dropped" 499 "#);
    }
}
