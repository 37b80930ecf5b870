//! Detects a client that has stopped responding.

/// Counts the intervals in which a client has sent nothing.
#[derive(Clone, Copy, Debug)]
pub struct KeepAlive {
    max_outstanding: u32,
    outstanding: u32,
    has_input: bool,
}

/// The action at the end of an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Probe {
    /// The client has been active.
    Skip,
    /// The server sends a `PING`.
    Ping,
    /// The server closes the connection as stale.
    Close,
}

impl KeepAlive {
    /// Creates the state of a client that may leave `max_outstanding` pings without a response.
    #[must_use]
    pub const fn new(max_outstanding: u32) -> Self {
        Self { max_outstanding, outstanding: 0, has_input: false }
    }

    /// Records any operation of the client. A `PONG` can wait behind many others.
    pub const fn record_input(&mut self) {
        self.outstanding = 0;
        self.has_input = true;
    }

    /// Ends an interval.
    pub const fn tick(&mut self) -> Probe {
        if self.has_input {
            self.has_input = false;
            return Probe::Skip;
        }
        if self.outstanding >= self.max_outstanding {
            return Probe::Close;
        }
        self.outstanding += 1;
        Probe::Ping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_client_is_closed_after_outstanding_pings() {
        let mut keep_alive = KeepAlive::new(2);
        assert_eq!([(); 2].map(|()| keep_alive.tick()), [Probe::Ping; 2]);
        keep_alive.record_input();
        let probes = [(); 4].map(|()| keep_alive.tick());
        assert_eq!(probes, [Probe::Skip, Probe::Ping, Probe::Ping, Probe::Close]);
    }
}
