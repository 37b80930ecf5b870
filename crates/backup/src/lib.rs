//! Continuous backup and recovery to a point in time.
