//! Checks of the files, directories and addresses that the settings refer to.
//!
//! Both `check-config` and startup run these checks, so they accept the same settings. The checks
//! leave nothing behind and succeed while the service is running: a port or data directory that is
//! in use is detected only at startup.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::Access;
use rustls::pki_types::pem;
use tokio::net::TcpSocket;

use crate::auth::Authenticator;
use crate::clock::Clock;
use crate::config::{Endpoint, Purpose, ServiceInfo, addresses_overlap};
use crate::context::Members;
use crate::listen::ServerTls;
use crate::rate_limit::Policy;
use crate::server::{self, ClientTls};
use crate::start_error::StartError;

/// The machine that the settings are checked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    ThisHost,
    /// Missing files are only reported, and addresses and the data directory are not checked.
    OtherHost,
}

/// Returns all problems. `service_files` is the result of the service's own `check_files`.
pub(super) fn check(
    info: &ServiceInfo,
    service_files: Result<(), StartError>,
    target: Target,
) -> Vec<StartError> {
    let base = &info.base;
    let files = [
        Authenticator::open(&info.auth.tokens_file, info.rules, Clock::system())
            .map(drop)
            .map_err(StartError::from_error),
        // The tokens file has been checked, including its rate limits.
        Policy::read("", &base.limits.rates_file).map(drop),
        ServerTls::open(&base.tls).map(drop).map_err(StartError::from_error),
        ServerTls::open_for_peers(&base.peer_tls, Members::default())
            .map_err(StartError::from_error)
            .and_then(|_| ClientTls::load(info).map(drop)),
        base.coordinator.check_files(),
        service_files,
    ];
    let mut errors = Vec::new();
    for result in files {
        match result {
            Err(error) if target == Target::OtherHost && is_missing(&error) => {
                telemetry::note!("quartet-{}: warning: {error}: not found", info.service);
            }
            result => errors.extend(result.err()),
        }
    }
    if target == Target::OtherHost {
        return errors;
    }
    if !base.coordinator.endpoints.is_empty() {
        errors.extend(base.check_registered_address().map_err(StartError::new).err());
    }
    let is_used = |endpoint: &&Endpoint| info.is_stateful || endpoint.purpose != Purpose::Peers;
    let used: Vec<&Endpoint> = info.endpoints.iter().filter(is_used).collect();
    for (index, endpoint) in used.iter().enumerate() {
        errors.extend(check_address(endpoint).err());
        errors.extend(
            used[..index].iter().find_map(|earlier| check_overlap(earlier, endpoint).err()),
        );
    }
    if info.is_stateful {
        errors.extend(check_data_dir(&base.data_dir).err());
    }
    errors
}

fn is_missing(error: &(dyn Error + 'static)) -> bool {
    let io = match error.downcast_ref() {
        Some(pem::Error::Io(error)) => Some(error),
        _ => error.downcast_ref::<io::Error>(),
    };
    io.is_some_and(|error| error.kind() == ErrorKind::NotFound)
        || error.source().is_some_and(is_missing)
}

fn check_overlap(first: &Endpoint, second: &Endpoint) -> Result<(), StartError> {
    if addresses_overlap(first.address, second.address) {
        return Err(StartError::new(format!(
            "{} = {} and {} = {} overlap; use different ports",
            first.key, first.address, second.key, second.address
        )));
    }
    Ok(())
}

/// Binds without listening, which finds foreign addresses and privileged ports.
fn check_address(endpoint: &Endpoint) -> Result<(), StartError> {
    let address = endpoint.address;
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let bound = socket.and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind(address)
    });
    match bound {
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            Err(server::cannot_listen(endpoint, error))
        }
        _ => Ok(()),
    }
}

fn check_data_dir(data_dir: &Path) -> Result<(), StartError> {
    if data_dir.as_os_str().is_empty() {
        return Err(StartError::new(
            "data_dir must not be empty; use `.` for the working directory",
        ));
    }
    probe_directory(data_dir).map_err(|error| {
        let message =
            format!("data_dir: cannot use `{}` as a writable directory", data_dir.display());
        StartError::with_source(message, error)
    })
}

/// Checks that the directory is writable or can be created.
fn probe_directory(directory: &Path) -> io::Result<()> {
    let directory = Path::new(".").join(directory);
    for ancestor in directory.ancestors() {
        match ancestor.metadata() {
            // A dangling symbolic link can neither be used nor be created.
            Err(error) if error.kind() == ErrorKind::NotFound && !ancestor.is_symlink() => {}
            Err(error) => return Err(error),
            Ok(metadata) if !metadata.is_dir() => return Err(ErrorKind::NotADirectory.into()),
            // Writes nothing, because a service must be able to restart on a full disk.
            Ok(_) if ancestor == directory => {
                return Ok(rustix::fs::access(ancestor, Access::WRITE_OK | Access::EXEC_OK)?);
            }
            Ok(_) => return probe_parent(ancestor),
        }
    }
    Err(ErrorKind::NotFound.into())
}

/// Permission bits do not show whether a file system such as /proc allows new directories.
fn probe_parent(parent: &Path) -> io::Result<()> {
    let probe = parent.join(format!(".quartet-check-{}", std::process::id()));
    match std::fs::create_dir(&probe) {
        // Containers that share a volume can have the same process id.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| std::fs::remove_dir(&probe)),
    }
}
