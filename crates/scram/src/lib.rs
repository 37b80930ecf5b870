//! The server side of SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802 and RFC 7677), without I/O.
//!
//! - [`Credential`]: the keys that a server stores in place of a password.
//! - [`ClientFirst`] and [`Challenge`]: the two rounds of a login.
//! - [`KeyLine`]: a credential in a tokens file.
//!
//! As in Kafka, there is no channel binding, and names and passwords are not normalized with SASLprep.

mod credential;
mod exchange;
mod key_line;
mod mechanism;

pub use credential::{Credential, InvalidCredential, Salt};
pub use exchange::{Challenge, ClientFinal, ClientFirst, InvalidMessage};
pub use key_line::KeyLine;
pub use mechanism::Mechanism;
