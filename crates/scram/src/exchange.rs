//! The messages of a login (RFC 5802 §7).
//!
//! ```text
//! client: n,[a=AUTHORIZATION_ID],n=USER,r=CLIENT_NONCE[,EXTENSIONS]
//! server: r=CLIENT_NONCE SERVER_NONCE,s=SALT,i=ITERATIONS
//! client: c=HEADER,r=CLIENT_NONCE SERVER_NONCE[,EXTENSIONS],p=PROOF
//! server: v=SIGNATURE
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::{Credential, Salt};

/// The header of a client that has neither channel binding nor an authorization ID.
const BARE_HEADER: &str = "n,,";
/// The extension by which a Kafka client presents a delegation token.
const DELEGATION_TOKEN: &str = "tokenauth=true";

/// The reason that a client's message was rejected. It never depends on the stored credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidMessage {
    #[error("the SCRAM message is malformed")]
    Malformed,
    #[error("SCRAM channel binding is not supported")]
    ChannelBinding,
    #[error("mandatory SCRAM extensions and delegation tokens are not supported")]
    Extension,
    #[error("the SCRAM authorization ID must be empty or equal to the user name")]
    AuthorizationId,
    #[error("the final SCRAM message does not repeat the header and the nonce of this login")]
    OtherLogin,
}

/// The first message of a client.
#[derive(Clone, Debug)]
pub struct ClientFirst<'a> {
    /// The user name, without escapes.
    pub user: String,
    /// The GS2 header, including its last comma.
    header: &'a str,
    /// The message after the header.
    bare: &'a str,
    nonce: &'a str,
}

impl<'a> ClientFirst<'a> {
    /// Ignores optional extensions.
    ///
    /// # Errors
    ///
    /// Fails if the message is malformed or requests something that the server does not support.
    pub fn parse(message: &'a [u8]) -> Result<Self, InvalidMessage> {
        let message = str::from_utf8(message).map_err(|_| InvalidMessage::Malformed)?;
        let (binding, rest) = message.split_once(',').ok_or(InvalidMessage::Malformed)?;
        let (authorization, bare) = rest.split_once(',').ok_or(InvalidMessage::Malformed)?;
        match binding {
            // With `y`, the client supports channel binding and knows that the server does not.
            "n" | "y" => (),
            _ if binding.starts_with("p=") => return Err(InvalidMessage::ChannelBinding),
            _ => return Err(InvalidMessage::Malformed),
        }
        if bare.starts_with("m=") {
            return Err(InvalidMessage::Extension);
        }
        let mut attributes = bare.split(',');
        let user = unescape(value(attributes.next(), "n=")?)?;
        let nonce = value(attributes.next(), "r=")?;
        if !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(InvalidMessage::Malformed);
        }
        check_extensions(attributes)?;
        if !authorization.is_empty() && unescape(value(Some(authorization), "a=")?)? != user {
            return Err(InvalidMessage::AuthorizationId);
        }
        let header = &message[..message.len() - bare.len()];
        Ok(Self { user, header, bare, nonce })
    }

    /// Builds the server's first message. `server_nonce` must be random, printable and free of commas.
    #[must_use]
    pub fn challenge(&self, salt: &Salt, server_nonce: &str) -> Challenge {
        let nonce = format!("{}{server_nonce}", self.nonce);
        let message = format!("r={nonce},s={},i={}", salt.to_base64(), salt.iterations());
        Challenge {
            header: self.header.to_owned(),
            client_first: self.bare.to_owned(),
            message,
            nonce,
        }
    }
}

/// A login after the server's first message.
#[derive(Clone, Debug)]
pub struct Challenge {
    header: String,
    client_first: String,
    message: String,
    nonce: String,
}

impl Challenge {
    /// Returns the server's first message.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Parses the final message of the client.
    ///
    /// # Errors
    ///
    /// Fails if the message is malformed or does not belong to this login.
    pub fn parse_response(&self, message: &[u8]) -> Result<ClientFinal, InvalidMessage> {
        let message = str::from_utf8(message).map_err(|_| InvalidMessage::Malformed)?;
        let (signed, proof) = message.rsplit_once(',').ok_or(InvalidMessage::Malformed)?;
        let proof = decode(value(Some(proof), "p=")?)?;
        let mut attributes = signed.split(',');
        let header = decode(value(attributes.next(), "c=")?)?;
        let nonce = value(attributes.next(), "r=")?;
        check_extensions(attributes)?;
        // Kafka does not check the header, so a client may send the bare one with an authorization ID.
        let has_header = header == self.header.as_bytes() || header == BARE_HEADER.as_bytes();
        // librdkafka before 2.6.1 repeats its own nonce before the combined one, and Kafka accepts that.
        if !has_header || !nonce.ends_with(&self.nonce) {
            return Err(InvalidMessage::OtherLogin);
        }
        let auth_message = format!("{},{},{signed}", self.client_first, self.message);
        Ok(ClientFinal { auth_message, proof })
    }
}

/// The final message of a client, with its proof.
#[derive(Clone)]
pub struct ClientFinal {
    /// The text that both sides sign.
    auth_message: String,
    proof: Vec<u8>,
}

impl ClientFinal {
    /// Returns the server's final message if the client has the password of `credential`.
    #[must_use]
    pub fn verify(&self, credential: &Credential) -> Option<String> {
        let signature = credential.verify(self.auth_message.as_bytes(), &self.proof)?;
        Some(format!("v={}", BASE64.encode(signature)))
    }
}

/// Returns the value of an attribute that must start with `prefix` and must not be empty.
fn value<'a>(attribute: Option<&'a str>, prefix: &str) -> Result<&'a str, InvalidMessage> {
    let value = attribute.and_then(|attribute| attribute.strip_prefix(prefix));
    value.filter(|value| !value.is_empty()).ok_or(InvalidMessage::Malformed)
}

fn decode(text: &str) -> Result<Vec<u8>, InvalidMessage> {
    BASE64.decode(text).map_err(|_| InvalidMessage::Malformed)
}

/// Kafka allows the name of an extension to have several letters.
fn check_extensions<'a>(extensions: impl Iterator<Item = &'a str>) -> Result<(), InvalidMessage> {
    for extension in extensions {
        let (name, value) = extension.split_once('=').ok_or(InvalidMessage::Malformed)?;
        let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        if !is_name || value.is_empty() {
            return Err(InvalidMessage::Malformed);
        }
        if name == "m" || extension.eq_ignore_ascii_case(DELEGATION_TOKEN) {
            return Err(InvalidMessage::Extension);
        }
    }
    Ok(())
}

/// Replaces `=2C` with a comma and `=3D` with an equals sign. Any other `=` is an error.
fn unescape(name: &str) -> Result<String, InvalidMessage> {
    let mut parts = name.split('=');
    let mut unescaped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (character, rest) = match part.split_at_checked(2) {
            Some(("2C", rest)) => (',', rest),
            Some(("3D", rest)) => ('=', rest),
            _ => return Err(InvalidMessage::Malformed),
        };
        unescaped.push(character);
        unescaped.push_str(rest);
    }
    Ok(unescaped)
}
