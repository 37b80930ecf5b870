//! The SASL exchange of a connection. The password is a token, with PLAIN as with [SCRAM](scram_login).

mod scram_login;

use bytes::Bytes;
use kafka::messages::plain_password;
use kafka::{Error, ErrorCode};
use scram::Mechanism;

use crate::auth::denied;
use crate::client::Client;
use scram_login::ScramLogin;

const PLAIN: &str = "PLAIN";

/// The progress of a connection's authentication.
#[derive(Debug)]
pub(crate) enum Sasl {
    NotStarted,
    InProgress { framing: Framing, step: Step },
    Complete,
}

/// The form in which the client sends its SASL messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    /// In `SaslAuthenticate` requests.
    Request,
    /// In frames without a header, after version 0 of the handshake.
    Bare,
}

/// The message that the broker expects next.
#[derive(Debug)]
pub(crate) enum Step {
    Plain,
    ScramFirst(Mechanism),
    ScramFinal(Box<ScramLogin>),
}

impl Sasl {
    pub(crate) fn awaits_bare_frame(&self) -> bool {
        matches!(self, Self::InProgress { framing: Framing::Bare, .. })
    }
}

impl Client {
    /// A SCRAM server must prove that it knows the password, so a broker without tokens offers only
    /// PLAIN.
    pub(crate) fn sasl_mechanisms(&self) -> Vec<String> {
        let mut names = vec![PLAIN.to_owned()];
        if self.server.tokens.is_some() {
            names.extend(Mechanism::ALL.iter().map(|mechanism| mechanism.name().to_owned()));
        }
        names
    }

    pub(crate) fn sasl_handshake(
        &self,
        sasl: &mut Sasl,
        mechanism: &str,
        version: i16,
    ) -> Result<(), Error> {
        if !matches!(sasl, Sasl::NotStarted) {
            return Err(ErrorCode::IllegalSaslState.into());
        }
        let step = match Mechanism::from_name(mechanism) {
            Some(mechanism) if self.server.tokens.is_some() => Step::ScramFirst(mechanism),
            Some(_) => {
                let reason = "SCRAM needs tokens; set auth.tokens_file, or connect without SASL";
                return Err(ErrorCode::UnsupportedSaslMechanism.with(reason));
            }
            None if mechanism == PLAIN => Step::Plain,
            None => return Err(ErrorCode::UnsupportedSaslMechanism.into()),
        };
        let framing = if version == 0 { Framing::Bare } else { Framing::Request };
        *sasl = Sasl::InProgress { framing, step };
        Ok(())
    }

    /// Handles one message of the client, and returns the broker's. An error must end the connection.
    pub(crate) fn authenticate(&mut self, sasl: &mut Sasl, message: &[u8]) -> Result<Bytes, Error> {
        let Sasl::InProgress { step, .. } = sasl else {
            return Err(ErrorCode::IllegalSaslState.into());
        };
        // As over HTTP, a broker without authentication ignores the token.
        let Some(tokens) = &self.server.tokens else {
            *sasl = Sasl::Complete;
            return Ok(Bytes::new());
        };
        let address = self.address.ip();
        let (caller, reply) = match step {
            Step::Plain => {
                let token = plain_password(message).unwrap_or_default().trim();
                let verified = tokens.verify(token, Some(address));
                (verified.map_err(denied(ErrorCode::SaslAuthenticationFailed))?, Bytes::new())
            }
            Step::ScramFirst(mechanism) => {
                let login = ScramLogin::start(tokens, address, *mechanism, message)?;
                let challenge = login.challenge();
                *step = Step::ScramFinal(Box::new(login));
                return Ok(challenge);
            }
            Step::ScramFinal(login) => login.finish(tokens, message)?,
        };
        self.caller = caller;
        *sasl = Sasl::Complete;
        Ok(reply)
    }
}
