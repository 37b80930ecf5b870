//! Recognizes the calls of JetStream clients, so that a server without JetStream can fail them at once.

/// Returns true for a subject under `$JS.API`, or under `$JS.DOMAIN.API`.
#[inline]
#[must_use]
pub fn is_jetstream_api(subject: &[u8]) -> bool {
    let Some(rest) = subject.strip_prefix(b"$JS.") else { return false };
    rest.split(|byte| *byte == b'.').take(2).any(|token| token == b"API")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_is_recognized_with_and_without_domain() {
        for subject in ["$JS.API.INFO", "$JS.hub.API.STREAM.NAMES"] {
            assert!(is_jetstream_api(subject.as_bytes()), "{subject}");
        }
        for subject in ["$JS.APIS", "$JS.ACK.orders.API", "$SRV.PING", "JS.API.INFO"] {
            assert!(!is_jetstream_api(subject.as_bytes()), "{subject}");
        }
    }
}
