//! The webhook settings of push subscriptions.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::Millis;

/// Longest URL of a webhook, in bytes.
pub const MAX_PUSH_URL: usize = 2_048;
/// Longest reason of a pause, in bytes.
const MAX_PAUSE_REASON: usize = 512;

/// The secret that signs webhook requests. `Debug` redacts it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub Vec<u8>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// The format of a webhook request. The order of the variants is part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushFormat {
    /// The body, with attributes as headers.
    Raw,
    /// A CloudEvent in headers and body.
    CloudeventsBinary,
    /// A CloudEvent as one JSON document.
    CloudeventsStructured,
}

/// The requested settings of a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPush {
    /// The endpoint.
    pub url: String,
    /// The signing secret.
    pub secret: Secret,
    /// True if the server generated `secret`. An existing secret is then kept.
    pub is_drawn: bool,
    /// The request format.
    pub format: PushFormat,
    /// Maximum number of concurrent requests.
    pub max_in_flight: u32,
    /// The request timeout.
    pub timeout_ms: u64,
}

/// The stored settings and state of a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Push {
    /// The endpoint.
    pub url: String,
    /// The signing secret.
    pub secret: Secret,
    /// The previous secret, and the time until which requests are also signed with it.
    pub former: Option<(Secret, Millis)>,
    /// The request format.
    pub format: PushFormat,
    /// Maximum number of concurrent requests.
    pub max_in_flight: u32,
    /// The request timeout.
    pub timeout_ms: u64,
    /// The reason and start time of a pause.
    pub paused: Option<(String, Millis)>,
}

impl Push {
    /// Applies `new` to the current settings. A new URL ends a pause, and a new secret ends a
    /// rotation.
    pub(super) fn updated(current: Option<&Self>, new: NewPush) -> Self {
        let NewPush { url, secret, is_drawn, format, max_in_flight, timeout_ms } = new;
        let secret = match current {
            Some(current) if is_drawn => current.secret.clone(),
            _ => secret,
        };
        let former = current.filter(|current| current.secret == secret);
        let former = former.and_then(|current| current.former.clone());
        let paused =
            current.filter(|current| current.url == url).and_then(|current| current.paused.clone());
        Self { url, secret, former, format, max_in_flight, timeout_ms, paused }
    }

    /// Pauses, or resumes if `reason` is `None`. Returns false if nothing changes.
    pub(super) fn pause(&mut self, reason: Option<String>, now: Millis) -> bool {
        if self.paused.is_some() == reason.is_some() {
            return false;
        }
        self.paused = reason.map(|mut reason| {
            reason.truncate(reason.floor_char_boundary(MAX_PAUSE_REASON));
            (reason, now)
        });
        true
    }

    /// Rotates the secret. Returns false if `secret` is already the current one.
    pub(super) fn rotate(&mut self, secret: Secret, until: Millis) -> bool {
        if self.secret == secret {
            return false;
        }
        let former = std::mem::replace(&mut self.secret, secret);
        self.former = Some((former, until));
        true
    }

    /// Iterates over the secrets that sign a request at `now`, newest first.
    pub fn secrets(&self, now: Millis) -> impl Iterator<Item = &Secret> {
        let former = self.former.as_ref().filter(|(_, until)| now < *until);
        std::iter::once(&self.secret).chain(former.map(|(secret, _)| secret))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new(url: &str, secret: u8, is_drawn: bool) -> NewPush {
        NewPush {
            url: url.to_owned(),
            secret: Secret(vec![secret]),
            is_drawn,
            format: PushFormat::Raw,
            max_in_flight: 1,
            timeout_ms: 1,
        }
    }

    #[test]
    fn generated_secret_does_not_replace_existing_one() {
        let first = Push::updated(None, new("u", 1, true));
        assert_eq!(Push::updated(Some(&first), new("u", 2, true)), first);
        let given = Push::updated(Some(&first), new("u", 3, false));
        assert_eq!(given.secret, Secret(vec![3]));
    }

    #[test]
    fn previous_secret_signs_until_deadline() {
        let mut push = Push::updated(None, new("u", 1, true));
        assert!(push.rotate(Secret(vec![2]), 100));
        assert!(!push.rotate(Secret(vec![2]), 200), "that is no rotation");
        let new_ = Secret(vec![2]);
        let old = Secret(vec![1]);
        assert!(push.secrets(99).eq([&new_, &old]));
        assert!(push.secrets(100).eq([&new_]));
    }

    #[test]
    fn new_url_ends_pause() {
        let mut push = Push::updated(None, new("u", 1, true));
        assert!(push.pause(Some("gone".to_owned()), 5));
        assert!(Push::updated(Some(&push), new("u", 1, true)).paused.is_some());
        assert!(Push::updated(Some(&push), new("v", 1, true)).paused.is_none());
        assert!(push.pause(None, 6) && push.paused.is_none());
    }

    #[test]
    fn debug_output_redacts_secret() {
        assert!(!format!("{:?}", Push::updated(None, new("u", 77, true))).contains("77"));
    }
}
