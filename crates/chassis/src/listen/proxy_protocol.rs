//! Reads the header of the PROXY protocol, versions 1 and 2, with which a TCP load balancer reports
//! the address of its client. The header precedes everything else, including the TLS handshake.
//!
//! **Invariant:** only a trusted peer's bytes are parsed as a header, and only one header is read.
//! Any other header reaches the listener's own protocol, which rejects it.
//!
//! As in Traefik and Caddy, a trusted peer may omit the header. Probes and other nodes often share a
//! network with the load balancer.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use proxy_header::{ParseConfig, ProxyHeader};
use rustix::net::{RecvFlags, recv};
use telemetry::metrics::{Counter, Family, Registry};
use tokio::io::{AsyncReadExt as _, Interest};
use tokio::net::TcpStream;

use crate::config::BaseSettings;

/// Maximum size of a header. Version 1 needs 107 bytes, and version 2 may have extensions.
const MAX_HEADER_BYTES: usize = 4096;

/// The first bytes of a header of version 1 and of version 2.
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];

/// The start of a trusted peer's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Preamble {
    /// The peer has sent no header.
    Absent,
    /// A header of `len` bytes. That of a health check names no client.
    Header { len: usize, client: Option<SocketAddr> },
}

#[derive(Debug, thiserror::Error)]
enum HeaderError {
    #[error("the header is malformed")]
    Malformed,
    #[error("the header is longer than {MAX_HEADER_BYTES} bytes")]
    TooLong,
    #[error("no complete header or request arrived within limits.header_timeout_seconds")]
    Timeout,
    /// The TCP health check of a load balancer ends like this.
    #[error("the peer closed the connection")]
    Closed,
}

/// The PROXY protocol settings that the listeners of a node share.
#[derive(Debug)]
pub(crate) struct ProxyProtocol {
    trusted: Vec<IpNet>,
    timeout: Duration,
    connections: Family<Counter>,
}

impl ProxyProtocol {
    /// Returns `None` if the protocol is off. The error names an invalid setting.
    pub(crate) fn new(
        base: &BaseSettings,
        metrics: &Registry,
    ) -> Result<Option<Arc<Self>>, String> {
        let trusted = base.proxy_protocol.trusted_networks()?;
        if trusted.is_empty() {
            return Ok(None);
        }
        let connections = metrics.counters(
            "proxy_protocol_connections",
            "Connections from trusted load balancers, by the outcome of reading the PROXY header",
            &["outcome"],
        );
        let timeout = base.limits.header_timeout();
        Ok(Some(Arc::new(Self { trusted, timeout, connections })))
    }

    pub(super) fn trusts(&self, peer: IpAddr) -> bool {
        let peer = peer.to_canonical();
        self.trusted.iter().any(|network| network.contains(&peer))
    }

    /// Consumes the header of a trusted `peer`, and returns the address of the client. That is `peer`
    /// if no header names another. Returns `None` if the connection must be closed.
    pub(super) async fn client_address(
        &self,
        stream: &mut runtime::net::TcpStream,
        peer: SocketAddr,
    ) -> Option<SocketAddr> {
        // A simulated socket cannot be peeked, and has no load balancer.
        let runtime::net::TcpStream::System(stream) = stream else { return Some(peer) };
        let result = tokio::time::timeout(self.timeout, read_preamble(stream)).await;
        let result = result.unwrap_or(Err(HeaderError::Timeout));
        let outcome = match &result {
            Ok(Preamble::Header { client: Some(_), .. }) => "proxied",
            Ok(Preamble::Header { client: None, .. }) => "local",
            Ok(Preamble::Absent) => "absent",
            Err(HeaderError::Malformed | HeaderError::TooLong) => "invalid",
            Err(HeaderError::Timeout) => "timeout",
            Err(HeaderError::Closed) => "closed",
        };
        self.connections.with(&[outcome]).inc();
        match result {
            Ok(Preamble::Header { client: Some(client), .. }) => Some(client),
            Ok(_) => Some(peer),
            Err(HeaderError::Closed) => None,
            Err(error) => {
                tracing::warn!(%peer, %error, "cannot read a PROXY protocol header");
                None
            }
        }
    }
}

/// Consumes the header, if there is one, and no other byte.
async fn read_preamble(stream: &mut TcpStream) -> Result<Preamble, HeaderError> {
    let preamble = loop {
        let ready = stream.ready(Interest::READABLE).await.map_err(|_| HeaderError::Closed)?;
        // `WouldBlock` clears the readiness, so that the next round waits for more bytes.
        match stream.try_io(Interest::READABLE, || peek_preamble(stream)) {
            Ok(parsed) => break parsed?,
            Err(error) if error.kind() == ErrorKind::WouldBlock && !ready.is_read_closed() => (),
            Err(_) => return Err(HeaderError::Closed),
        }
    };
    if let Preamble::Header { len, .. } = preamble {
        stream.read_exact(&mut vec![0; len]).await.map_err(|_| HeaderError::Closed)?;
    }
    Ok(preamble)
}

/// Parses the bytes that have arrived without consuming them. Fails with `WouldBlock` if they are
/// too few.
fn peek_preamble(stream: &TcpStream) -> io::Result<Result<Preamble, HeaderError>> {
    let mut buffer = [0; MAX_HEADER_BYTES];
    let (len, _) = recv(stream, &mut buffer[..], RecvFlags::PEEK)?;
    if len == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    parse(&buffer[..len]).transpose().ok_or_else(|| ErrorKind::WouldBlock.into())
}

/// Parses the first bytes of a connection. Returns `None` if it needs more of them.
fn parse(input: &[u8]) -> Result<Option<Preamble>, HeaderError> {
    if !SIGNATURES.iter().any(|signature| input.starts_with(signature)) {
        let may_become_header = SIGNATURES.iter().any(|signature| signature.starts_with(input));
        return Ok((!may_become_header).then_some(Preamble::Absent));
    }
    let config = ParseConfig { include_tlvs: false, ..ParseConfig::default() };
    match ProxyHeader::parse(input, config) {
        Ok((header, len)) => {
            // A load balancer with a dual-stack socket reports an IPv4 client as `::ffff:a.b.c.d`.
            let source = header.proxied_address().map(|addresses| addresses.source);
            let client = source.map(|source| (source.ip().to_canonical(), source.port()).into());
            Ok(Some(Preamble::Header { len, client }))
        }
        Err(proxy_header::Error::BufferTooShort) if input.len() < MAX_HEADER_BYTES => Ok(None),
        Err(proxy_header::Error::BufferTooShort) => Err(HeaderError::TooLong),
        Err(_) => Err(HeaderError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version_2(command: u8, family: u8, payload: &[u8]) -> Vec<u8> {
        let len = u16::try_from(payload.len()).unwrap().to_be_bytes();
        [SIGNATURES[1], &[command, family], &len, payload].concat()
    }

    #[test]
    fn header_is_parsed_only_when_complete() {
        let ipv4 = [203, 0, 113, 7, 10, 0, 0, 1, 0, 9, 1, 187];
        let with_extension = [&ipv4[..], &[0xEA, 0, 2, 1, 2]].concat();
        for (header, client) in [
            (b"PROXY TCP4 203.0.113.7 10.0.0.1 9 443\r\n".to_vec(), Some("203.0.113.7:9")),
            (b"PROXY TCP6 2001:db8::7 ::1 9 443\r\n".to_vec(), Some("[2001:db8::7]:9")),
            (b"PROXY TCP6 ::ffff:203.0.113.7 ::1 9 443\r\n".to_vec(), Some("203.0.113.7:9")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (version_2(0x21, 0x11, &ipv4), Some("203.0.113.7:9")),
            (version_2(0x21, 0x11, &with_extension), Some("203.0.113.7:9")),
            (version_2(0x20, 0x11, &ipv4), None),
            (version_2(0x20, 0x00, &[]), None),
        ] {
            for len in 1..header.len() {
                assert_eq!(parse(&header[..len]).unwrap(), None, "{len} bytes of {header:?}");
            }
            let client = client.map(|address| address.parse().unwrap());
            let input = [&header[..], b"GET / HTTP/1.1\r\n"].concat();
            let expected = Preamble::Header { len: header.len(), client };
            assert_eq!(parse(&input).unwrap(), Some(expected));
        }
    }

    #[test]
    fn other_protocols_have_no_header() {
        for input in
            ["G", "PO", "PRI * HTTP/2.0", "PROPFIND", "\x16\x03", "*1\r\n", "\0", "\r\nGET"]
        {
            assert_eq!(parse(input.as_bytes()).unwrap(), Some(Preamble::Absent), "{input:?}");
        }
    }

    #[test]
    fn malformed_or_oversized_header_is_rejected() {
        for header in [
            b"PROXY TCP4 203.0.113.256 10.0.0.1 9 443\r\n".to_vec(),
            b"PROXY TCP4 ::1 ::1 9 443\r\n".to_vec(),
            [&b"PROXY UNKNOWN "[..], &[b'a'; 100]].concat(),
            version_2(0x31, 0x11, &[0; 12]),
            [&version_2(0x21, 0x11, &[0; 11])[..], b"GET"].concat(),
        ] {
            assert!(matches!(parse(&header), Err(HeaderError::Malformed)), "{header:?}");
        }
        let oversized = version_2(0x21, 0x11, &[0; MAX_HEADER_BYTES]);
        assert!(matches!(parse(&oversized[..MAX_HEADER_BYTES]), Err(HeaderError::TooLong)));
    }
}
