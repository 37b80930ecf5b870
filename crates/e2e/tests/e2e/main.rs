//! Black-box tests of the service binaries and the CLI. `scripts/test` builds the binaries first.

#![expect(clippy::disallowed_methods, reason = "the tasks of a test end with the test")]

#[cfg(test)]
mod load;
#[cfg(test)]
mod node;
#[cfg(test)]
mod otlp_sink;

#[cfg(test)]
mod applications;
#[cfg(test)]
mod async_calls;
mod bad_input;
#[cfg(test)]
mod brown_out;
#[cfg(test)]
mod cluster;
#[cfg(test)]
mod command_line;
#[cfg(test)]
mod config_files;
mod config_mistakes;
#[cfg(test)]
mod conventions;
#[cfg(test)]
mod corruption;
#[cfg(test)]
mod crash;
#[cfg(test)]
mod data_dir;
#[cfg(test)]
mod disk_full;
#[cfg(test)]
mod drain;
#[cfg(test)]
mod failover;
#[cfg(test)]
mod gateway_histories;
#[cfg(test)]
mod gateway_spans;
#[cfg(test)]
mod listeners;
#[cfg(test)]
mod lost_writes;
#[cfg(test)]
mod members;
#[cfg(test)]
mod observability;
#[cfg(test)]
mod options;
#[cfg(test)]
mod public_gateway;
#[cfg(test)]
mod rebuild;
#[cfg(test)]
mod rotation;
#[cfg(test)]
mod salvage;
#[cfg(test)]
mod security;
#[cfg(test)]
mod slow_leader;
#[cfg(test)]
mod stalled_partition;
#[cfg(test)]
mod trace;
#[cfg(test)]
mod trace_detail;
#[cfg(test)]
mod upgrade;
