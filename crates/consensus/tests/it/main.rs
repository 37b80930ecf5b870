//! Black-box tests of the Raft core: scripted scenarios, model checking and seeded simulation.

#[cfg(test)]
mod cluster;
#[cfg(test)]
mod explore;
#[cfg(test)]
mod flp;
#[cfg(all(test, feature = "mutants"))]
mod mutants;
#[cfg(test)]
mod scenario;
#[cfg(test)]
mod simulation;
