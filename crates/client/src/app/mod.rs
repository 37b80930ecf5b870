//! Process setup for an application: clients from the environment, tracing, metrics and a shutdown
//! signal.
//!
//! ```no_run
//! use client::app::{Clients, init_tracing, shutdown_signal};
//! use client::broker::Source;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), client::BoxError> {
//!     let _tracing = init_tracing("mailer")?;
//!     let stop = shutdown_signal()?;
//!     let consumer = Clients::from_env()?.broker.consumer(Source::Queue("mail")).concurrency(8);
//!     let handler = async |message: client::broker::Message| {
//!         println!("sending to {}", message.json::<String>()?);
//!         Ok(())
//!     };
//!     Ok(consumer.run(&stop, handler).await?)
//! }
//! ```

mod clients;
mod instrumentation;
mod metrics;

use api::problem::Code;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::{Error, Outcome};

pub use clients::Clients;
pub use instrumentation::{Tracing, init_tracing, server_layer, tracing_layer};
pub use metrics::{metrics, scrape_metrics, serve_metrics};
pub use telemetry::TraceIdWriter;

/// Exit code after a second signal: what a shell reports for a process ended by SIGINT.
const INTERRUPTED: i32 = 130;

fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

/// Returns a token that SIGINT or SIGTERM cancels. A second signal exits the process immediately.
/// Call it inside the runtime.
///
/// # Errors
///
/// Fails if the signal handlers cannot be installed.
#[expect(clippy::disallowed_methods, reason = "the task lives as long as the process")]
pub fn shutdown_signal() -> Result<CancellationToken, Error> {
    let listen = |kind| {
        signal(kind).map_err(|error| {
            let detail = "cannot install a signal handler";
            Error::local(Code::Internal, Outcome::NotDone, detail).because(error)
        })
    };
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let token = CancellationToken::new();
    let stop = token.clone();
    tokio::spawn(async move {
        for _ in 0..2 {
            tokio::select! {
                Some(()) = terminate.recv() => stop.cancel(),
                Some(()) = interrupt.recv() => stop.cancel(),
                // The runtime is shutting down.
                else => return,
            }
        }
        std::process::exit(INTERRUPTED);
    });
    Ok(token)
}
