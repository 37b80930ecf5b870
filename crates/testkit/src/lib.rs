//! Shared support code for integration tests and benchmarks.
