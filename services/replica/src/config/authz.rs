//! Authorization rules: the role that each route requires of a token. Grants are matched against
//! keys.

use api::auth::Role::{Admin, Read, Write};
use api::replica::{
    BATCH, BATCH_GET, CHANGES, COPY_LIMIT, DEMOTE, DIGEST, DISCARDED, ELEMENTS, INCREMENT, KEY,
    KEYS, MEMBER, MEMBERS, MOVE_SLOTS, PROMOTE, REPLICATION, SLOTS, SNAPSHOT, TTL, VERIFY,
};
use chassis::auth::Need::{All, Below, Known, Named};
use chassis::auth::{Rule, rule};

pub(super) const RULES: &[Rule] = &[
    rule(KEY, Named(Read), Named(Write)),
    rule(KEYS, Below(Read, "prefix"), Below(Write, "prefix")),
    rule(ELEMENTS, Named(Read), Named(Write)),
    rule(INCREMENT, Named(Write), Named(Write)),
    rule(TTL, Named(Write), Named(Write)),
    // The keys are in the body.
    rule(BATCH, Known, Known),
    rule(BATCH_GET, Known, Known),
    // It writes stored records, which can be inconsistent in ways that no other write allows.
    rule(archive::extract::KEY_IMPORT_ROUTE, All(Admin), All(Admin)),
    rule(CHANGES, Below(Read, "prefix"), Below(Read, "prefix")),
    // Clients need it to route their requests.
    rule(SLOTS, Known, All(Admin)),
    rule(MOVE_SLOTS, All(Admin), All(Admin)),
    rule(REPLICATION, All(Read), All(Admin)),
    rule(api::node::SAFE_TO_STOP, All(Read), All(Admin)),
    chassis::connections::RULES[0],
    chassis::connections::RULES[1],
    rule(COPY_LIMIT, All(Read), All(Admin)),
    rule(MEMBERS, All(Read), All(Admin)),
    rule(MEMBER, All(Read), All(Admin)),
    rule(PROMOTE, All(Admin), All(Admin)),
    rule(DEMOTE, All(Admin), All(Admin)),
    // These two expose values.
    rule(DISCARDED, All(Read), All(Admin)),
    rule(SNAPSHOT, All(Read), All(Admin)),
    // These two pin the log. The chassis also admits the role `archive` to them.
    rule(archive::BASE_ROUTE, All(Admin), All(Admin)),
    rule(archive::CHANGES_ROUTE, All(Admin), All(Admin)),
    chassis::archive_status::RULE,
    rule(VERIFY, All(Read), All(Read)),
    rule(DIGEST, All(Read), All(Read)),
];
