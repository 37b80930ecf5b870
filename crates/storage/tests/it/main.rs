//! Black-box tests of the log's guarantees, with one module per kind of fault.

#[cfg(test)]
mod metered;
#[cfg(test)]
mod model;
#[cfg(test)]
mod world;

#[cfg(test)]
mod crash;
#[cfg(test)]
mod disk_matrix;
#[cfg(test)]
mod failed_sync;
mod full_disk;
#[cfg(test)]
mod growth;
#[cfg(test)]
mod lost_writes;
#[cfg(all(test, feature = "mutants"))]
mod mutants;
#[cfg(test)]
mod oracle;
#[cfg(test)]
mod panics;
#[cfg(test)]
mod repair;
#[cfg(test)]
mod rewrite;
#[cfg(test)]
mod run_tables;
#[cfg(test)]
mod snapshots;
#[cfg(test)]
mod wal;
