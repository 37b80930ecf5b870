//! Topics.

pub(crate) mod dry_run;
pub(crate) mod fanout;
pub(crate) mod publish;
pub(crate) mod read;
pub(crate) mod stats;
pub(crate) mod wildcard;
