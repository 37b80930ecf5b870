//! What each path needs of a token. A name is that of a key.

use api::auth::Role::{Admin, Read, Write};
use api::replica::{
    BATCH, CHANGES, DEMOTE, DIGEST, DISCARDED, KEY, KEYS, MOVE_SLOTS, PROMOTE, REPLICATION, SLOTS,
    SNAPSHOT, VERIFY,
};
use chassis::auth::Need::{All, Below, Known, Named};
use chassis::auth::{Rule, rule};

pub(crate) const RULES: &[Rule] = &[
    rule(KEY, Named(Read), Named(Write)),
    rule(KEYS, Below(Read, "prefix"), Below(Write, "prefix")),
    // The keys are in the body.
    rule(BATCH, Known, Known),
    rule(CHANGES, Below(Read, "prefix"), Below(Read, "prefix")),
    // Clients find the right node with it.
    rule(SLOTS, Known, All(Admin)),
    rule(MOVE_SLOTS, All(Admin), All(Admin)),
    rule(REPLICATION, All(Read), All(Admin)),
    rule(PROMOTE, All(Admin), All(Admin)),
    rule(DEMOTE, All(Admin), All(Admin)),
    // Values are in these two.
    rule(DISCARDED, All(Read), All(Admin)),
    rule(SNAPSHOT, All(Read), All(Admin)),
    rule(VERIFY, All(Read), All(Read)),
    rule(DIGEST, All(Read), All(Read)),
];
