//! Rejects scripts in a program that is built without the feature `lua`.

use std::time::Duration;

use bytes::Bytes;

use super::Action;
use crate::arguments::Arguments;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::reply::Reply;

pub(crate) struct ScriptEngine;

impl ScriptEngine {
    pub(crate) const fn new(_timeout: Duration) -> Self {
        Self
    }

    pub(super) const fn declares_no_writes(&self, _: Action, _: &Bytes) -> bool {
        false
    }

    pub(super) fn run(&self, _: Action, _: &mut Keyspace<'_>, _: Arguments<'_>) -> Result<Reply> {
        Err(Error::generic("this program has no Lua; build it with the feature `lua` of `redis`"))
    }
}
