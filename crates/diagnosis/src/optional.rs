//! Queries whose failure leaves the rest of a survey valid.

use client::Error;
use mutex::Mutex;
use serde::de::DeserializeOwned;

use crate::{Fetcher, describe};

/// A part of the cluster that a survey could not check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Omission {
    /// The objects, such as `subscriptions`.
    pub(crate) subject: &'static str,
    pub(crate) reason: String,
    /// The token lacks a permission. That says nothing about the cluster's health.
    pub(crate) is_denied: bool,
}

/// Sends queries to one service, and records the first failure for each subject.
pub(crate) struct OptionalQueries<'a> {
    fetcher: &'a Fetcher,
    base: &'a str,
    omissions: Mutex<Vec<Omission>>,
}

impl<'a> OptionalQueries<'a> {
    pub(crate) const fn new(fetcher: &'a Fetcher, base: &'a str) -> Self {
        Self { fetcher, base, omissions: Mutex::new(Vec::new()) }
    }

    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        subject: &'static str,
        target: &str,
    ) -> Option<T> {
        let result = self.fetcher.json(self.base, target).await;
        result.inspect_err(|error| self.record(subject, error)).ok()
    }

    fn record(&self, subject: &'static str, error: &Error) {
        let is_denied = match error.status.map(|status| status.as_u16()) {
            // The object was deleted or truncated meanwhile, or the service is an older release or etcd.
            Some(200..=299 | 404 | 416) => return,
            status => matches!(status, Some(401 | 403)),
        };
        self.omit(Omission { subject, reason: describe(error), is_denied });
    }

    pub(crate) fn omit(&self, omission: Omission) {
        let mut omissions = self.omissions.lock();
        if !omissions.iter().any(|known| known.subject == omission.subject) {
            omissions.push(omission);
        }
    }

    pub(crate) fn into_omissions(self) -> Vec<Omission> {
        self.omissions.into_inner()
    }
}
