//! Translates `--auth-token` and `--auth-token-ttl`.
//!
//! `--auth-token` is a token type, followed by comma-separated `NAME=VALUE` options. The coordinator
//! always issues its own replicated tokens, which clients treat as opaque. For the type `jwt`, they
//! expire as etcd's JWTs do: a fixed time after the login, whether or not they are used.

use super::etcd::{FlagError, Settings};
use super::etcd_values::{self as values, ValueError};
use crate::limits::MAX_TOKEN_TTL_SECONDS;

const AUTH_TOKEN: &str = "auth-token";
const SIMPLE_TOKEN_TTL: &str = "auth-token-ttl";
const TTL_SETTING: &str = "auth.token_ttl_seconds";
/// The options with which etcd signs and verifies tokens.
const SIGNING_OPTIONS: [&str; 3] = ["pub-key", "priv-key", "sign-method"];

impl Settings<'_> {
    pub(super) fn auth_token(&mut self) -> Result<(), FlagError> {
        let value = self.flags.get(AUTH_TOKEN).map_or("", String::as_str);
        let (token_type, options) = value.split_once(',').unwrap_or((value, ""));
        match token_type.trim() {
            "jwt" => return self.jwt(options),
            "" | "simple" => {}
            other => self.warnings.push(format!(
                "--{AUTH_TOKEN}: ignoring the unknown token type `{other}`; use simple or jwt"
            )),
        }
        if let Some(seconds) = self.read(SIMPLE_TOKEN_TTL, values::number)? {
            self.set(TTL_SETTING, &seconds.to_string());
        }
        Ok(())
    }

    fn jwt(&mut self, options: &str) -> Result<(), FlagError> {
        self.set("auth.token_sliding_expiry", "false");
        let mut has_signing_options = false;
        for option in values::list(options) {
            let (name, value) = option.split_once('=').unwrap_or((&option, ""));
            match name.trim() {
                "ttl" => self.jwt_ttl(value.trim())?,
                name if SIGNING_OPTIONS.contains(&name) => has_signing_options = true,
                name => self
                    .warnings
                    .push(format!("--{AUTH_TOKEN}: ignoring the unknown option `{name}`")),
            }
        }
        if has_signing_options {
            self.warnings.push(format!(
                "--{AUTH_TOKEN}: pub-key, priv-key and sign-method have no effect; the coordinator \
                 issues unsigned tokens, and rejects JWTs that another program has signed"
            ));
        }
        if self.has(SIMPLE_TOKEN_TTL) {
            self.warnings.push(format!(
                "--{SIMPLE_TOKEN_TTL} has no effect with --{AUTH_TOKEN}=jwt; use its option ttl"
            ));
        }
        Ok(())
    }

    /// Without a `ttl`, the setting keeps its default of 5 minutes, which is also etcd's.
    fn jwt_ttl(&mut self, text: &str) -> Result<(), FlagError> {
        if text.is_empty() {
            return Ok(());
        }
        let invalid = |source: ValueError| FlagError::Value {
            flag: AUTH_TOKEN.to_owned(),
            value: format!("jwt,ttl={text}"),
            source,
        };
        let requested_seconds = values::duration_ms(text).map_err(invalid)?.div_ceil(1000);
        let seconds = requested_seconds.clamp(1, MAX_TOKEN_TTL_SECONDS);
        if seconds != requested_seconds {
            self.warnings.push(format!(
                "--{AUTH_TOKEN}: ttl={text} is out of range; tokens expire after {seconds}s"
            ));
        }
        self.set(TTL_SETTING, &seconds.to_string());
        Ok(())
    }
}
