//! Tracks the progress of a request body that is still arriving while it is forwarded.

use std::time::{Duration, Instant};

use chassis::limit_overrides::UPLOAD_STEP_BYTES;
use mutex::Mutex;
use resilience::{Clock, SystemClock};

/// An upload that takes longer than this determines the duration of its attempt.
const SLOW_UPLOAD: Duration = Duration::from_millis(100);

/// A snapshot of an upload. The default describes a request whose body, if any, had already arrived.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Upload {
    /// The time at which the latest chunk was forwarded.
    pub last_data: Option<Instant>,
    /// The time at which the latest [`UPLOAD_STEP_BYTES`], or the whole body, were completed.
    pub last_step: Option<Instant>,
    /// Bytes forwarded since `last_step`.
    pub step_bytes: usize,
    /// Part of the body has not been forwarded.
    pub is_incomplete: bool,
    /// The endpoint's connection can take more data, but the client has not sent any.
    pub awaits_client: bool,
}

impl Upload {
    /// Returns true if the upload took a significant part of an attempt that started at `start`.
    pub(crate) fn is_slow(&self, start: Instant) -> bool {
        let end = if self.is_incomplete { Some(SystemClock.now()) } else { self.last_data };
        end.is_some_and(|end| end.saturating_duration_since(start) > SLOW_UPLOAD)
    }
}

/// The current [`Upload`], updated by the task that polls the body.
pub(crate) struct UploadTracker(Mutex<Upload>);

impl UploadTracker {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Upload { is_incomplete: true, ..Upload::default() }))
    }

    pub(crate) fn get(&self) -> Upload {
        *self.0.lock()
    }

    /// Records that the client has no data ready.
    pub(crate) fn pending(&self) {
        self.0.lock().awaits_client = true;
    }

    /// Records a chunk of `len` bytes, or the end of the body.
    pub(crate) fn advanced(&self, len: usize, is_incomplete: bool) {
        let now = Some(SystemClock.now());
        let mut upload = self.0.lock();
        let step_bytes = upload.step_bytes + len;
        let is_step = step_bytes >= UPLOAD_STEP_BYTES || !is_incomplete;
        *upload = Upload {
            last_data: now,
            last_step: if is_step { now } else { upload.last_step },
            step_bytes: if is_step { 0 } else { step_bytes },
            is_incomplete,
            awaits_client: false,
        };
    }
}
