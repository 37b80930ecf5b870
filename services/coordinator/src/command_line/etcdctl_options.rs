//! The options of `migrate` that select the source. They have the names of etcdctl's flags and
//! variables.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::{ClientIdentity, TlsConfig};
use http::Uri;

use crate::migration::{Connection, Credentials, Source};

#[derive(Debug, clap::Args)]
pub(super) struct EtcdctlOptions {
    /// Client URL of etcd, a comma-separated list of them, or a file from `etcdctl snapshot save`
    #[arg(long, visible_alias = "endpoints", value_name = "URL|FILE", env = "ETCDCTL_ENDPOINTS")]
    from: String,
    /// PEM file with the CA certificates that sign etcd's certificate
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT")]
    cacert: Option<String>,
    /// PEM file with the client certificate
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT")]
    cert: Option<String>,
    /// PEM file with the private key of the client certificate
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY")]
    key: Option<String>,
    /// etcd user with the root role. Without a password, the command prompts for one
    #[arg(long, value_name = "NAME[:PASSWORD]", env = "ETCDCTL_USER", hide_env_values = true)]
    user: Option<String>,
    /// Password of --user
    #[arg(long, value_name = "PASSWORD", env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Accept a file without a checksum, such as member/snap/db of a stopped etcd
    #[arg(long)]
    skip_hash_check: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum EtcdctlOptionsError {
    #[error(
        "invalid --from: {0:?} is neither an existing file nor a URL such as http://127.0.0.1:2379"
    )]
    Endpoint(String),
    #[error("--from must not contain credentials; use --user")]
    CredentialsInUrl,
    #[error("a client certificate needs all of --cert, --key and --cacert")]
    IncompleteIdentity,
    #[error("invalid TLS options")]
    Tls(#[from] client::Error),
    #[error("--password needs --user")]
    NoUser,
    #[error("the user {0} needs a password; set --password or ETCDCTL_PASSWORD")]
    NoPassword(String),
}

impl EtcdctlOptions {
    pub(super) fn source(&self) -> Result<Source, EtcdctlOptionsError> {
        if Path::new(&self.from).exists() {
            let path = PathBuf::from(&self.from);
            return Ok(Source::File { path, skip_hash_check: self.skip_hash_check });
        }
        let has_tls = given(&self.cacert).or(given(&self.cert)).is_some();
        let endpoints = parse_endpoints(&self.from, if has_tls { "https" } else { "http" })?;
        let tls = Arc::new(self.tls()?);
        let credentials = self.credentials()?;
        Ok(Source::Live(Connection { endpoints, tls, credentials }))
    }

    fn tls(&self) -> Result<TlsConfig, EtcdctlOptionsError> {
        match [&self.cacert, &self.cert, &self.key].map(|file| given(file).map(Path::new)) {
            [None, None, None] => Ok(TlsConfig::default()),
            [Some(authorities), None, None] => Ok(TlsConfig::with_file(authorities)?),
            [Some(authorities), Some(certificate), Some(key)] => {
                Ok(TlsConfig::mutual(ClientIdentity { certificate, key, authorities })?)
            }
            _ => Err(EtcdctlOptionsError::IncompleteIdentity),
        }
    }

    fn credentials(&self) -> Result<Option<Credentials>, EtcdctlOptionsError> {
        let (user, password) = match (given(&self.user), given(&self.password)) {
            (None, None) => return Ok(None),
            (None, Some(_)) => return Err(EtcdctlOptionsError::NoUser),
            (Some(user), Some(password)) => (user, password.to_owned()),
            (Some(user), None) => match user.split_once(':') {
                Some((user, password)) => (user, password.to_owned()),
                None => {
                    let missing = || EtcdctlOptionsError::NoPassword(user.to_owned());
                    (user, prompt_for_password().ok_or_else(missing)?)
                }
            },
        };
        Ok(Some(Credentials { user: user.to_owned(), password }))
    }
}

/// Treats an empty variable as unset, as etcdctl does.
fn given(value: &Option<String>) -> Option<&str> {
    value.as_deref().filter(|value| !value.is_empty())
}

fn prompt_for_password() -> Option<String> {
    let terminal = console::Term::stderr();
    if !terminal.is_term() || !std::io::stdin().is_terminal() {
        return None;
    }
    terminal.write_str("Password: ").and_then(|()| terminal.read_secure_line()).ok()
}

/// Converts a list of URLs and `HOST:PORT` addresses to URLs without a path.
fn parse_endpoints(list: &str, default_scheme: &str) -> Result<Vec<String>, EtcdctlOptionsError> {
    if list.contains('@') {
        return Err(EtcdctlOptionsError::CredentialsInUrl);
    }
    let parse = |endpoint: &str| {
        let uri: Uri = endpoint.trim().trim_end_matches('/').parse().ok()?;
        let scheme = uri.scheme_str().or_else(|| uri.port().map(|_| default_scheme))?;
        let is_valid = matches!(scheme, "http" | "https") && matches!(uri.path(), "" | "/");
        let authority = uri.authority()?;
        is_valid.then(|| format!("{scheme}://{authority}"))
    };
    let invalid = |endpoint: &str| EtcdctlOptionsError::Endpoint(endpoint.to_owned());
    let endpoints = list.trim().trim_end_matches(',').split(',');
    endpoints.map(|endpoint| parse(endpoint).ok_or_else(|| invalid(endpoint))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_normalized() {
        let parsed = parse_endpoints("HTTP://a:1/, b:2,https://[::1]:3,\r\n", "https").unwrap();
        assert_eq!(parsed, ["http://a:1", "https://b:2", "https://[::1]:3"]);
        for invalid in ["", "missing.db", "dir/missing.db", "unix://a:1", "http://a:1/v3"] {
            let parsed = parse_endpoints(invalid, "http");
            assert!(matches!(parsed, Err(EtcdctlOptionsError::Endpoint(_))), "{invalid}");
        }
        let error = parse_endpoints("http://root:secret@a:1", "http").unwrap_err();
        assert!(!error.to_string().contains("secret"));
    }
}
