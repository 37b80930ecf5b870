//! Tests of the whole program, with a model of a service and a storage in memory.

mod archiving;
mod costs;
mod damage;
mod failure_reports;
mod faults;
mod fixture;
mod groups;
mod model_service;
mod retention;
mod storage_limits;
mod takeover;
mod targets;
