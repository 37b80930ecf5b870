//! `--allow-incomplete`, with which the user accepts that a command does less than it was asked.

use std::fmt::Display;

use anyhow::ensure;

use crate::output::note;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct IncompleteArgs {
    /// Succeed even if the command has to leave something out. It still reports each omission.
    #[arg(long)]
    allow_incomplete: bool,
}

impl IncompleteArgs {
    pub(super) const fn is_allowed(self) -> bool {
        self.allow_incomplete
    }

    /// Fails because of `omission`, or prints it as a warning if the user has accepted it.
    pub(super) fn accept(self, omission: impl Display) -> anyhow::Result<()> {
        ensure!(self.allow_incomplete, "{omission}; to accept that, pass --allow-incomplete");
        note!("warning: {omission}");
        Ok(())
    }
}
