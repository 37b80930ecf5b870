//! Checks the tokens that a node presents, and the exposure of its secret files.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use api::auth::Role;

use super::{Findings, files};
use crate::auth::{Authenticator, TokenVerifier};
use crate::clock::Clock;
use crate::config::{ServiceInfo, Setting, read_text};

const READABLE_BY_OTHERS: u32 = 0o004;
const SHA256_HEX_CHARS: usize = 64;

/// A token that a node presents to another service. This item is internal to Quartet.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct ServiceToken<'a> {
    /// The name of the setting.
    key: &'a str,
    /// The value of the setting.
    file: &'a str,
    /// The roles that the token needs for `resource`.
    roles: &'a [Role],
    /// A name that the node accesses.
    resource: &'a str,
}

impl<'a> ServiceToken<'a> {
    /// Describes the token in `file`, which the setting `key` names.
    #[must_use]
    pub fn new(key: &'a str, file: &'a str, roles: &'a [Role], resource: &'a str) -> Self {
        Self { key, file, roles, resource }
    }

    /// Returns the reason for which a service with this `tokens_file` would reject the token. The other
    /// service may have another file, so this is only a warning.
    #[must_use]
    pub fn warning(&self, tokens_file: &str) -> Option<String> {
        let Self { key, file, roles, resource } = *self;
        let verifier = TokenVerifier(Authenticator::open(tokens_file, &[], Clock::system()).ok()??);
        if file.is_empty() {
            return Some(format!(
                "{key} is not set, so a service that also requires tokens denies this node access \
                 to `{resource}`; set it or secrets_dir"
            ));
        }
        let text = read_text(file).ok()?;
        let token = text.trim();
        let is_hash =
            token.len() == SHA256_HEX_CHARS && token.bytes().all(|byte| byte.is_ascii_hexdigit());
        let problem = match verifier.verify(token, None) {
            Ok(caller) => {
                let role = roles.iter().find(|role| caller.may(**role, resource).is_err())?;
                format!("lacks the role `{role}` for `{resource}`")
            }
            Err(_) if is_hash => "looks like a hash from a tokens file".to_owned(),
            Err(_) => "is unknown, expired or only for archivers in auth.tokens_file".to_owned(),
        };
        Some(format!(
            "{key}: the token in `{file}` {problem}; store the output of `quartet token new` \
             there, and give every node the same tokens file"
        ))
    }
}

pub(super) fn check(info: &ServiceInfo, effective: &[Setting], findings: &mut Findings) {
    check_coordinator_token(info, findings);
    for (key, path) in files(effective, &["key_file", "token_file", "password_file"]) {
        let Ok(metadata) = Path::new(path).metadata() else { continue };
        if metadata.is_file() && metadata.permissions().mode() & READABLE_BY_OTHERS != 0 {
            findings.warn(format!("{key}: `{path}` is world-readable; run `chmod o-r` on it"));
        }
    }
    let own_keys = files(effective, &["key_file"]);
    for (key, path) in files(effective, &["ca_file"]) {
        let ca_key = Path::new(path).with_extension("key");
        // A self-signed certificate is its own CA, and the node needs its key.
        let is_own = own_keys.iter().any(|(_, own)| Path::new(own) == ca_key.as_path());
        if ca_key.is_file() && !is_own {
            findings.warn(format!(
                "{key}: the CA's key `{}` can issue a certificate for any host; move it off this host",
                ca_key.display()
            ));
        }
    }
}

fn check_coordinator_token(info: &ServiceInfo, findings: &mut Findings) {
    let settings = &info.base.coordinator;
    // A certificate can identify a user, but `secrets_dir` supplies one in any case.
    let uses_certificate = settings.token_file.is_empty()
        && settings.files().is_some()
        && info.base.secrets_dir.is_empty();
    if settings.endpoints.is_empty() || !settings.user.is_empty() || uses_certificate {
        return;
    }
    let registration = format!("quartet/services/{}/{}", info.service, info.base.node);
    let token = ServiceToken {
        key: "coordinator.token_file",
        file: &settings.token_file,
        roles: &[Role::Read, Role::Write],
        resource: &registration,
    };
    if let Some(warning) = token.warning(&info.auth.tokens_file) {
        findings.warn(warning);
    }
}
