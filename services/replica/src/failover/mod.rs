//! Failover: [`promotion`] elects a primary, and the [`lease`] triggers elections automatically.

pub(crate) mod lease;
pub(crate) mod promotion;
