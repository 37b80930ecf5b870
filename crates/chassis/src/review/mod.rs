//! Finds settings that are valid on their own, but contradict each other or the node's certificates.
//!
//! **Invariant:** a finding is an error only if the node cannot work. The systemd units run
//! `check-config` before each start, so anything that NAT, a tunnel or existing data can explain is a
//! warning. Startup logs both kinds and continues.

mod certificates;
mod coordinator;
mod members;
mod secrets;

pub use secrets::ServiceToken;

use crate::config::{MemberList, ServiceInfo, Setting};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Severity {
    Warning,
    Error,
}

/// Messages that each name a setting and a remedy.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) errors: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

impl Findings {
    /// Reviews the settings and their files. It skips unreadable files, which fail the preflight checks.
    pub(crate) fn of_this_host(
        info: &ServiceInfo,
        members: &MemberList,
        effective: &[Setting],
    ) -> Self {
        let mut findings = Self::default();
        let severity = members.severity(&info.base);
        members.check(info, severity, &mut findings);
        coordinator::check(&info.base, &mut findings);
        certificates::check_peer(info, members, severity, &mut findings);
        certificates::check_server(info, members, effective, &mut findings);
        certificates::check_coordinator_client(&info.base, &mut findings);
        certificates::check_authorities(effective, &mut findings);
        certificates::check_overrides(&info.base, effective, &mut findings);
        secrets::check(info, effective, &mut findings);
        findings
    }

    /// Reviews only the settings, because the other host has its own files and data.
    pub(crate) fn of_other_host(info: &ServiceInfo, members: &MemberList) -> Self {
        let mut findings = Self::default();
        members.check(info, Severity::Warning, &mut findings);
        coordinator::check(&info.base, &mut findings);
        findings
    }

    fn add(&mut self, severity: Severity, message: String) {
        match severity {
            Severity::Warning => self.warnings.push(message),
            Severity::Error => self.errors.push(message),
        }
    }

    fn warn(&mut self, message: String) {
        self.warnings.push(message);
    }
}

/// The parts of a URL, or of `HOST:PORT`.
struct Address {
    is_tls: bool,
    host: String,
    port: u16,
}

impl Address {
    fn parse(text: &str) -> Option<Self> {
        let uri: http::Uri = text.trim().parse().ok()?;
        let is_tls = uri.scheme_str() == Some("https");
        let host = uri.host()?.trim_matches(['[', ']']).to_ascii_lowercase();
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        Some(Self { is_tls, host, port })
    }
}

/// Returns the key and the path of each file whose key has one of `suffixes`. A path appears once.
fn files<'a>(effective: &'a [Setting], suffixes: &[&str]) -> Vec<(&'a str, &'a str)> {
    let mut files: Vec<(&str, &str)> = Vec::new();
    for Setting { key, value, .. } in effective {
        let path = value.as_str().unwrap_or_default();
        let is_new = !path.is_empty() && files.iter().all(|(_, listed)| *listed != path);
        if is_new && suffixes.iter().any(|suffix| key.ends_with(*suffix)) {
            files.push((key.as_str(), path));
        }
    }
    files
}
