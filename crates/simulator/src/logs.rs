//! Prints the log of all machines, with the simulated time and the machine of each event.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use tracing::Level;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::layer::SubscriberExt as _;

use crate::clock;

/// Selects another level than `info`.
const LEVEL_VARIABLE: &str = "QUARTET_SIM_LOG";

thread_local! {
    static MACHINE: RefCell<Option<Arc<str>>> = const { RefCell::new(None) };
}

/// Sets the machine of the following events, and returns the previous one.
pub(crate) fn replace_machine(name: Option<Arc<str>>) -> Option<Arc<str>> {
    MACHINE.replace(name)
}

/// Prints the events of this thread until the guard is dropped. The test harness shows them after a failure.
pub(crate) fn print() -> DefaultGuard {
    #[expect(clippy::disallowed_methods, reason = "the test harness has no settings file")]
    let name = std::env::var(LEVEL_VARIABLE).unwrap_or_else(|_| "info".to_owned());
    let level: Level =
        name.parse().unwrap_or_else(|_| panic!("{LEVEL_VARIABLE}={name} is not a log level"));
    let timer: fn(&mut Writer<'_>) -> fmt::Result = write_time_and_machine;
    let output = tracing_subscriber::fmt::layer().with_ansi(false).with_timer(timer);
    // Spans would draw random numbers, so another level would replay another run.
    let events = filter_fn(move |metadata| metadata.is_event() && *metadata.level() <= level);
    let subscriber = tracing_subscriber::registry().with(output.with_test_writer()).with(events);
    tracing::subscriber::set_default(subscriber)
}

fn write_time_and_machine(writer: &mut Writer<'_>) -> fmt::Result {
    let machine = MACHINE.with_borrow(Clone::clone);
    let machine = machine.as_deref().unwrap_or("client");
    write!(writer, "{:8.3} {machine:6}", clock::elapsed().as_secs_f64())
}
