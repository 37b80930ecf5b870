//! The options of accepted sockets, with which the kernel detects a client that has vanished.
//!
//! Keepalive probes cover a connection without unacknowledged data. `TCP_USER_TIMEOUT` covers one with
//! such data, for which Linux would otherwise retransmit for about 15 minutes. If it is set, it also
//! replaces the number of probes as the limit of the keepalive (tcp(7)).

use std::io;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::TcpStream;

use crate::config::LimitSettings;

/// The number of keepalive probes. Together they take as long as the idle time before the first one.
const KEEPALIVE_PROBES: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SocketOptions {
    /// The idle time before the first probe. Zero disables keepalive.
    keepalive: Duration,
    /// Zero leaves the limit on retransmissions to the kernel.
    user_timeout: Duration,
}

impl SocketOptions {
    pub(super) fn new(limits: &LimitSettings) -> Self {
        let keepalive = Duration::from_secs(limits.tcp_keepalive_seconds);
        let user_timeout = match limits.tcp_user_timeout_seconds {
            // The kernel also applies the timeout to a client that is alive but does not read, so it
            // must not undercut the settings that allow such a pause.
            0 => limits.idle_timeout().max(limits.body_timeout()).max(2 * keepalive),
            seconds => Duration::from_secs(seconds),
        };
        Self { keepalive, user_timeout }
    }

    /// A proxy has no user timeout by default, because a route may allow a client to pause for a day.
    pub(super) fn for_proxy(limits: &LimitSettings) -> Self {
        let user_timeout = Duration::from_secs(limits.tcp_user_timeout_seconds);
        Self { user_timeout, ..Self::new(limits) }
    }

    pub(super) fn apply(&self, stream: &TcpStream) -> io::Result<()> {
        // Replies are written whole, so Nagle's algorithm would only add latency.
        stream.set_nodelay(true)?;
        if !self.keepalive.is_zero() {
            let probe_interval = (self.keepalive / KEEPALIVE_PROBES).max(Duration::from_secs(1));
            sockopt::set_tcp_keepidle(stream, self.keepalive)?;
            sockopt::set_tcp_keepintvl(stream, probe_interval)?;
            sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
            sockopt::set_socket_keepalive(stream, true)?;
        }
        if !self.user_timeout.is_zero() {
            // The kernel takes a signed number.
            let millis = i32::try_from(self.user_timeout.as_millis()).unwrap_or(i32::MAX);
            sockopt::set_tcp_user_timeout(stream, millis.cast_unsigned())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn socket_with(options: SocketOptions) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        options.apply(&stream).unwrap();
        stream
    }

    #[tokio::test]
    async fn default_user_timeout_allows_every_configured_pause() {
        let mut limits = LimitSettings::default();
        let socket = socket_with(SocketOptions::new(&limits)).await;
        assert!(sockopt::socket_keepalive(&socket).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&socket).unwrap(), Duration::from_secs(30));
        assert_eq!(sockopt::tcp_keepintvl(&socket).unwrap(), Duration::from_secs(10));
        assert_eq!(sockopt::tcp_user_timeout(&socket).unwrap(), 120_000);

        limits.body_timeout_seconds = 600;
        let socket = socket_with(SocketOptions::new(&limits)).await;
        assert_eq!(sockopt::tcp_user_timeout(&socket).unwrap(), 600_000);

        limits.idle_timeout_seconds = u64::MAX;
        let socket = socket_with(SocketOptions::new(&limits)).await;
        assert_eq!(sockopt::tcp_user_timeout(&socket).unwrap(), i32::MAX.cast_unsigned());
    }

    #[tokio::test]
    async fn proxy_has_user_timeout_only_if_it_is_set() {
        let mut limits = LimitSettings::default();
        let socket = socket_with(SocketOptions::for_proxy(&limits)).await;
        assert!(sockopt::socket_keepalive(&socket).unwrap());
        assert_eq!(sockopt::tcp_user_timeout(&socket).unwrap(), 0);

        limits.tcp_user_timeout_seconds = 7;
        limits.tcp_keepalive_seconds = 0;
        let socket = socket_with(SocketOptions::for_proxy(&limits)).await;
        assert!(!sockopt::socket_keepalive(&socket).unwrap());
        assert_eq!(sockopt::tcp_user_timeout(&socket).unwrap(), 7000);
    }
}
