//! The permissions of a token as Kafka's "authorized operations", from which tools decide what to offer.
//!
//! The result is a set of bits, with one for each operation of Kafka's ACLs.

use api::auth::Role;
use kafka::{Error, ErrorCode};

use crate::client::Client;

const READ: i32 = 1 << 3;
const WRITE: i32 = 1 << 4;
const CREATE: i32 = 1 << 5;
const DELETE: i32 = 1 << 6;
const ALTER: i32 = 1 << 7;
const DESCRIBE: i32 = 1 << 8;
const CLUSTER_ACTION: i32 = 1 << 9;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const ALTER_CONFIGS: i32 = 1 << 11;
const IDEMPOTENT_WRITE: i32 = 1 << 12;

fn granted(permission: Result<(), Error>, operations: i32) -> i32 {
    if permission.is_ok() { operations } else { 0 }
}

impl Client {
    /// As over HTTP, a request about the whole cluster needs a token without prefixes.
    pub(crate) fn may_use_cluster(&self, role: Role) -> Result<(), Error> {
        let denied = ErrorCode::ClusterAuthorizationFailed;
        self.caller.may_all(role).map_err(|problem| denied.with(&problem.details().detail))
    }

    pub(crate) fn topic_operations(&self, topic: &str) -> i32 {
        granted(self.may_describe(topic), DESCRIBE | DESCRIBE_CONFIGS)
            | granted(self.may_read(topic), READ)
            | granted(self.may(Role::Write, topic), WRITE)
            | granted(self.may(Role::Admin, topic), CREATE | DELETE | ALTER | ALTER_CONFIGS)
    }

    pub(crate) fn group_operations(&self, group: &str) -> i32 {
        granted(self.may_describe_group(group), DESCRIBE | DESCRIBE_CONFIGS)
            | granted(self.may_use_group(group), READ)
            | granted(self.may(Role::Admin, group), DELETE | ALTER_CONFIGS)
    }

    pub(crate) fn cluster_operations(&self) -> i32 {
        let administration = CREATE | ALTER | ALTER_CONFIGS | CLUSTER_ACTION;
        let writing = if self.caller.has(Role::Write) { IDEMPOTENT_WRITE } else { 0 };
        writing
            | granted(self.may_use_cluster(Role::Read), DESCRIBE | DESCRIBE_CONFIGS)
            | granted(self.may_use_cluster(Role::Admin), administration)
    }
}
