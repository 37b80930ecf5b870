//! The `main` function of a service, from the command line to the exit code.
//!
//! Startup runs in this order: flags, settings, telemetry, runtime, listeners, service. Telemetry
//! precedes the runtime because its exporter blocks. On a signal, the server drains, background
//! tasks flush, and the last spans are exported.

mod allocator;
mod banner;
mod flags;
mod healthcheck;
mod log_filter;
mod manual;
mod notify;
mod open_files;
mod preflight;
mod run;
mod signals;
mod stdout;

pub use run::{ProcessArgs, run, run_checked_service, run_service, run_with_args};
pub(crate) use stdout::print;
pub use stdout::print_usage;
