//! The key-value state. Logged entries wait in the [`tail`] until they are committed, and the
//! [`apply`] thread then writes them to the [`engine`].

pub(crate) mod ancestors;
pub(crate) mod apply;
pub(crate) mod background;
pub(crate) mod disk_space;
pub(crate) mod edits;
pub(crate) mod elements;
pub(crate) mod engine;
pub(crate) mod idempotency;
pub(crate) mod member_list;
pub(crate) mod repair;
pub(crate) mod slot_table;
pub(crate) mod tail;
pub(crate) mod unapplied;
pub(crate) mod verify;
