//! The kinds of commands.

/// The work that a batch needs from the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    /// It does not use the store. See [`Batch::uses_channels`](crate::Batch::uses_channels).
    Local,
    /// It reads single keys.
    Read,
    /// It must run on the primary, in order with all other writes.
    Write,
    /// It is one command that reads a range of keys, which can take long.
    Scan,
    /// It is one command that deletes a range of keys. See [`Batch::flush`](crate::Batch::flush).
    Flush,
    /// It is one write that waits if it finds nothing. See [`Wait`](crate::Wait).
    Blocking,
    /// It is one read that waits if it finds nothing. See [`Batch::resume`](crate::Batch::resume).
    BlockingRead,
}
