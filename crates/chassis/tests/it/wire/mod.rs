//! The abilities of the connection layer that future protocols need, shown with a small test protocol.
//! The suite in `crates/e2e` checks the limits and timeouts against the real protocols.

mod fixture;
mod ordering;
mod protocol;
mod pushes;
mod resources;
mod tls;
