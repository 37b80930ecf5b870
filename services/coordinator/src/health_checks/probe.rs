//! Runs one probe. Each opens a connection of its own, and so also checks that the instance accepts
//! connections.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use api::etcd::{HealthCheckRequest, HealthCheckResponse, ServingStatus, method};
use client::descriptors::Priority;
use client::etcd::{GrpcClient, GrpcCode};
use client::{TlsConfig, TlsStream};
use erased::SortErased as _;
use http::StatusCode;
use runtime::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout_at};
use tokio_util::either::Either;

use super::http_probe;
use super::target::{Recorded, Target};
use crate::store::consul::{Endpoint, TlsOptions};

/// The IPv6 address of the instance metadata service on AWS. Other clouds use link-local addresses.
const AWS_METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);
/// A timeout that fires later than this shows that the process was paused.
const MAX_TIMER_DELAY: Duration = Duration::from_millis(500);

/// The reason why a probe failed. A native instance shows the text to every reader, so it quotes
/// neither the URL nor the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProbeError {
    #[error("HTTP status {}", .0.as_u16())]
    Status(StatusCode),
    #[error("timeout: no response within {} s", .0.as_secs_f64())]
    NoResponse(Duration),
    #[error("timeout: the response body was incomplete after {} s", .0.as_secs_f64())]
    SlowBody(Duration),
    #[error("connection refused")]
    Refused,
    #[error("cannot resolve or reach the host")]
    Unreachable,
    #[error("the connection closed early or the response is not HTTP")]
    Protocol,
    #[error("the TLS handshake failed, or the certificate is not trusted (see check_ca_file)")]
    Tls,
    #[error("too many redirects")]
    Redirects,
    #[error("a check must not request a link-local or cloud metadata address")]
    LinkLocal,
    #[error("the gRPC service is not serving")]
    NotServing,
    #[error("gRPC status {0:?}")]
    Grpc(GrpcCode),
}

impl ProbeError {
    pub(super) const fn is_timeout(self) -> bool {
        matches!(self, Self::NoResponse(_) | Self::SlowBody(_))
    }
}

#[derive(Clone, Debug)]
pub(super) struct ProbeResult {
    pub(super) outcome: Result<(), ProbeError>,
    /// The output of a Consul check.
    pub(super) output: String,
}

/// Holds the TLS settings that all probes share. They include no client certificate, because
/// clients choose the targets.
pub(super) struct Prober {
    verified: Arc<TlsConfig>,
    unverified: Arc<TlsConfig>,
}

/// The limits and the TLS settings of one probe.
pub(super) struct Attempt<'a> {
    /// Covers everything from name resolution to the end of the response.
    pub(super) deadline: Instant,
    pub(super) timeout: Duration,
    /// The check's output will quote the response, so it must not come from a metadata service.
    pub(super) quotes_response: bool,
    tls: &'a Arc<TlsConfig>,
    server_name: &'a str,
}

impl Prober {
    pub(super) fn new(trust: TlsConfig) -> Self {
        Self { verified: Arc::new(trust), unverified: Arc::new(TlsConfig::unverified()) }
    }

    /// Returns `None` for a failure that a pause of this process may have caused.
    pub(super) async fn probe_unless_paused(&self, target: &Target) -> Option<ProbeResult> {
        // Wait before the timeout starts: a local shortage is not a failure of the instance.
        Priority::External.available().await;
        let started = Instant::now();
        let result = self.probe(target).await;
        let was_paused = started.elapsed() > target.timeout() + MAX_TIMER_DELAY;
        (result.outcome.is_ok() || !was_paused).then_some(result)
    }

    async fn probe(&self, target: &Target) -> ProbeResult {
        let TlsOptions { skips_verification, server_name } = &target.definition.tls;
        let endpoint = &target.definition.endpoint;
        let timeout = target.timeout();
        let is_consul = matches!(target.recorded, Recorded::Consul { .. });
        let attempt = Attempt {
            deadline: Instant::now() + timeout,
            timeout,
            quotes_response: is_consul && matches!(endpoint, Endpoint::Http(_)),
            tls: if *skips_verification { &self.unverified } else { &self.verified },
            server_name,
        };
        let (outcome, subject, success) = match endpoint {
            Endpoint::Http(request) => return http_probe::probe(&attempt, request).await,
            Endpoint::Tcp { address, uses_tls } => {
                let connected = attempt.limit(attempt.connect(address, *uses_tls)).await;
                (connected.map(drop), format!("TCP connect {address}"), "Success")
            }
            Endpoint::Grpc { address, service, uses_tls } => {
                let checked = attempt.limit(attempt.check_grpc(address, service, *uses_tls)).await;
                let separator = if service.is_empty() { "" } else { "/" };
                (checked, format!("gRPC check {address}{separator}{service}"), "success")
            }
        };
        let result = outcome.map_or_else(|error| error.to_string(), |()| success.to_owned());
        ProbeResult { outcome, output: format!("{subject}: {result}") }
    }
}

impl Attempt<'_> {
    /// Fails `work` at the deadline.
    pub(super) async fn limit<T>(
        &self,
        work: impl Future<Output = Result<T, ProbeError>>,
    ) -> Result<T, ProbeError> {
        let limited = timeout_at(self.deadline, Box::pin(work)).await;
        limited.unwrap_or(Err(ProbeError::NoResponse(self.timeout)))
    }

    /// Connects to `HOST:PORT`.
    pub(super) async fn connect(
        &self,
        address: &str,
        uses_tls: bool,
    ) -> Result<Either<TlsStream<TcpStream>, TcpStream>, ProbeError> {
        let mut resolved = lookup_host(address).await.map_err(|_| ProbeError::Unreachable)?;
        if self.quotes_response && resolved.iter().any(is_link_local) {
            return Err(ProbeError::LinkLocal);
        }
        // An IPv6 address without a route can use up the whole timeout.
        resolved.sort_erased_by_key(SocketAddr::is_ipv6);
        let stream = self.connect_any(resolved).await?;
        if !uses_tls {
            return Ok(Either::Right(stream));
        }
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = if self.server_name.is_empty() { host } else { self.server_name };
        let secured = self.tls.secure_socket(name, None, stream).await;
        secured.map(Either::Left).map_err(|_| ProbeError::Tls)
    }

    /// Tries the addresses in order, each for an equal share of the timeout.
    async fn connect_any(&self, addresses: Vec<SocketAddr>) -> Result<TcpStream, ProbeError> {
        let share = self.timeout / u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
        let mut errors = Vec::new();
        for address in addresses {
            Priority::External.available().await;
            errors.push(match tokio::time::timeout(share, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    ProbeError::Refused
                }
                Ok(Err(_)) => ProbeError::Unreachable,
                Err(_elapsed) => ProbeError::NoResponse(self.timeout),
            });
        }
        Err(errors.first().copied().unwrap_or(ProbeError::Unreachable))
    }

    /// Calls `grpc.health.v1.Health/Check`.
    async fn check_grpc(
        &self,
        address: &str,
        service: &str,
        uses_tls: bool,
    ) -> Result<(), ProbeError> {
        let url = format!("{}://{address}", if uses_tls { "https" } else { "http" });
        let name = Some(self.server_name).filter(|name| !name.is_empty());
        let request = HealthCheckRequest { service: service.to_owned() };
        let called = async {
            let client = GrpcClient::with_server_name(&url, Arc::clone(self.tls), name)?;
            client.call::<HealthCheckResponse>(method::HEALTH_CHECK, request).await
        };
        match called.await {
            Ok(response) if response.status.0 == ServingStatus::Serving => Ok(()),
            Ok(_) => Err(ProbeError::NotServing),
            Err(status) => Err(ProbeError::Grpc(status.code())),
        }
    }
}

fn is_link_local(address: &SocketAddr) -> bool {
    match address.ip().to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local() || address == AWS_METADATA,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_addresses_are_recognized_in_every_form() {
        let is_blocked = |text: &str| is_link_local(&text.parse().unwrap());
        assert!(
            ["169.254.0.1:80", "[::ffff:169.254.0.1]:80", "[fe80::1]:80"].map(is_blocked)
                == [true; 3]
        );
        assert!(["127.0.0.1:80", "192.0.2.1:80", "[fd00::1]:80"].map(is_blocked) == [false; 3]);
    }
}
