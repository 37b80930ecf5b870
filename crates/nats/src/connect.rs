//! The options of `CONNECT`.

use serde::Deserialize;

use crate::ServerError;

/// The protocol version from which a client accepts `INFO` at any time.
const ASYNC_INFO_PROTOCOL: i64 = 1;

/// The options of a connection. The defaults, which also apply before `CONNECT`, are nats-server's.
#[derive(Clone)]
#[non_exhaustive]
pub struct ConnectOptions {
    /// The server acknowledges each operation with `+OK`.
    pub verbose: bool,
    /// The server reports a publish to an invalid subject.
    pub pedantic: bool,
    /// The client's subscriptions receive its own messages.
    pub echo: bool,
    /// The client sends and receives header blocks.
    pub headers: bool,
    /// The client gets the status 503 for a request without a subscriber.
    pub no_responders: bool,
    /// The client accepts `INFO` after the handshake.
    pub accepts_info: bool,
    /// The name that the application has given the connection, or empty.
    pub name: String,
    /// `auth_token`, or else the password. Empty if the client has sent neither.
    pub token: String,
}

/// The JSON of `CONNECT`. Some clients send `null` for an option that is not set.
#[derive(Default, Deserialize)]
struct ConnectRequest {
    verbose: Option<bool>,
    pedantic: Option<bool>,
    echo: Option<bool>,
    headers: Option<bool>,
    no_responders: Option<bool>,
    protocol: Option<i64>,
    name: Option<String>,
    auth_token: Option<String>,
    pass: Option<String>,
}

impl ConnectOptions {
    /// Parses the argument of `CONNECT`, and ignores unknown options.
    ///
    /// # Errors
    ///
    /// The error with which the server must close the connection.
    pub fn parse(json: &[u8]) -> Result<Self, ServerError> {
        // serde would also accept an array of the fields.
        if !json.trim_ascii_start().starts_with(b"{") {
            return Err(ServerError::Parser);
        }
        let request: ConnectRequest =
            serde_json::from_slice(json).map_err(|_| ServerError::Parser)?;
        if !(0..=ASYNC_INFO_PROTOCOL).contains(&request.protocol.unwrap_or(0)) {
            return Err(ServerError::InvalidClientProtocol);
        }
        let options = Self::of(request);
        if options.no_responders && !options.headers {
            return Err(ServerError::NoRespondersRequiresHeaders);
        }
        Ok(options)
    }

    fn of(request: ConnectRequest) -> Self {
        let auth_token = request.auth_token.filter(|token| !token.is_empty());
        Self {
            verbose: request.verbose.unwrap_or(true),
            pedantic: request.pedantic.unwrap_or(true),
            echo: request.echo.unwrap_or(true),
            headers: request.headers.unwrap_or(false),
            no_responders: request.no_responders.unwrap_or(false),
            accepts_info: request.protocol == Some(ASYNC_INFO_PROTOCOL),
            name: request.name.unwrap_or_default(),
            token: auth_token.or(request.pass).unwrap_or_default(),
        }
    }
}

impl Default for ConnectOptions {
    fn default() -> Self {
        Self::of(ConnectRequest::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Result<ConnectOptions, ServerError> {
        ConnectOptions::parse(json.as_bytes())
    }

    #[test]
    fn absent_and_null_options_have_defaults_of_nats_server() {
        for json in ["{}", r#"{"echo":null,"name":null,"verbose":null,"lang":"rust"}"#] {
            let options = parse(json).unwrap();
            assert!(options.verbose && options.pedantic && options.echo);
            assert!(!options.headers && !options.no_responders && !options.accepts_info);
        }
    }

    #[test]
    fn token_is_auth_token_or_password() {
        for (json, expected) in [
            (r#"{"auth_token":"a","pass":"b"}"#, "a"),
            (r#"{"auth_token":"","user":"any","pass":"b"}"#, "b"),
            (r#"{"user":"any"}"#, ""),
        ] {
            assert_eq!(parse(json).unwrap().token, expected);
        }
    }

    #[test]
    fn invalid_options_are_rejected() {
        for (json, expected) in [
            ("", ServerError::Parser),
            ("{", ServerError::Parser),
            ("[true,true,true,true,true,1,null,null,null]", ServerError::Parser),
            (r#"{"verbose":1}"#, ServerError::Parser),
            (r#"{"protocol":2}"#, ServerError::InvalidClientProtocol),
            (r#"{"no_responders":true}"#, ServerError::NoRespondersRequiresHeaders),
        ] {
            assert_eq!(parse(json).err(), Some(expected), "{json}");
        }
    }
}
