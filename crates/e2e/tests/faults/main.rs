//! Jepsen-style fault tests of three real coordinators, brokers ([`broker`]) or replicas
//! ([`replica`]). Clients record a history, a nemesis injects faults, and a checker verifies the
//! history.
//!
//! A run consists of a [`cluster`] of [`member`] processes on a [`network`] that can be
//! partitioned, a workload ([`load`]: registers, transactions, watches, leases, locks and
//! elections, over `/v1`, `/v3` and gRPC) and faults, either random ([`nemesis`]) or scripted.
//! Faults include [`membership`] changes. After healing the cluster, [`run`] reads the store's full
//! history from each member, and [`checker`] compares it with the clients' history ([`record`]).
//!
//! The example `simulate` runs the same workload and checker under the simulator, so `load`, `record` and
//! `checker` import no other module.
//!
//! [`mistakes`] adds operator mistakes, such as a wrong configuration or an old data directory, to
//! the runs of all three services. [`soak`] runs all services together for a long time.
//!
//! A seed determines the workload and the choice of faults, but not the timing of the processes, so
//! it reproduces the shape of a run and not its exact course. A failed run saves its history and
//! logs, and prints their directory.
//!
//! **Invariant:** no test asserts a duration. Tests wait for conditions, with generous timeouts.
//! **Invariant:** a run leaves no processes, network namespaces or mounts behind.

#![expect(clippy::disallowed_methods, reason = "the tasks of a test end with the test")]

#[cfg(test)]
mod cluster;
#[cfg(test)]
mod member;
#[cfg(test)]
mod membership;
#[cfg(test)]
mod network;

#[cfg(test)]
mod checker;
#[cfg(test)]
mod evidence;
#[cfg(test)]
mod record;

#[cfg(test)]
mod load;

#[cfg(test)]
mod nemesis;
#[cfg(test)]
mod run;
#[cfg(test)]
mod valid_history;

#[cfg(test)]
mod bad_histories;
#[cfg(test)]
mod broker;
#[cfg(test)]
mod chaos;
#[cfg(test)]
mod clocks;
#[cfg(test)]
mod crashes;
#[cfg(test)]
mod disks;
#[cfg(test)]
mod links;
#[cfg(test)]
mod members;
#[cfg(test)]
mod mistakes;
#[cfg(test)]
mod partition;
#[cfg(test)]
mod pauses;
#[cfg(test)]
mod replica;
#[cfg(test)]
mod soak;
