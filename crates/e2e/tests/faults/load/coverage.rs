//! The kinds of gRPC call that must succeed in every run.
//!
//! A history without a successful call is valid, so the checker would accept a broken transport.
//! A run therefore waits for each kind before it stops the clients.

use std::collections::BTreeSet;
use std::sync::Mutex;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GrpcCall {
    Get,
    Put,
    CompareAndPut,
    WatchEvent,
    WatchProgress,
    KeepAlive,
    Lock,
    Unlock,
}

/// The kinds of call that have not succeeded yet.
pub(super) struct GrpcCoverage(Mutex<BTreeSet<GrpcCall>>);

impl GrpcCoverage {
    pub(super) fn new() -> Self {
        use GrpcCall::*;
        let all = [Get, Put, CompareAndPut, WatchEvent, WatchProgress, KeepAlive, Lock, Unlock];
        Self(Mutex::new(all.into()))
    }

    pub(super) fn succeeded(&self, call: GrpcCall) {
        self.0.lock().expect("mutex is not poisoned").remove(&call);
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let missing = self.0.lock().expect("mutex is not poisoned");
        if missing.is_empty() { Ok(()) } else { Err(format!("no success for {missing:?}")) }
    }
}
