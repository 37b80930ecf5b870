//! The requests for the settings of topics and brokers.

mod alter;
mod describe;
