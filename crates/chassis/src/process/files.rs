//! Whether the files that settings name can be used, as `check-config` wants to know before a start does.

use std::error::Error;
use std::io;

use rustls::pki_types::pem;

use crate::auth::Guard;
use crate::clock::Clock;
use crate::config::ServiceConfig;
use crate::context::{Members, StartError};
use crate::listen::Identity;
use crate::register;

/// What is wrong with the first that cannot be used. One that is not there is only told of: secrets may come
/// later, and to other places than the settings.
pub(super) fn check<C: ServiceConfig>(config: &C) -> Result<(), StartError> {
    let base = config.base();
    let rules = C::RULES;
    let opened = [
        Guard::open(&config.auth(), rules, Clock::system())
            .map(drop)
            .map_err(StartError::from_error),
        Identity::open(&base.tls).map(drop).map_err(StartError::from_error),
        Identity::among_peers(&base.peer_tls, Members::default())
            .map(drop)
            .map_err(StartError::from_error),
        register::coordinator(&base.coordinator).map(drop),
    ];
    for opened in opened {
        match opened {
            Err(error) if is_absent(&error) => telemetry::note!("not there yet: {error}"),
            opened => opened?,
        }
    }
    config.check_files()
}

fn is_absent(error: &(dyn Error + 'static)) -> bool {
    let io = match error.downcast_ref() {
        Some(pem::Error::Io(error)) => Some(error),
        _ => error.downcast_ref::<io::Error>(),
    };
    io.is_some_and(|error| error.kind() == io::ErrorKind::NotFound)
        || error.source().is_some_and(is_absent)
}
