//! Authorization rules: the role that each path requires for reads and for writes.
//!
//! Proxied paths are open, because the upstream receives the token and authorizes the request
//! itself.

use api::auth::Role::{Admin, Read};
use api::gateway::{
    AVAILABILITY, METHOD, METHODS, ROUTE, ROUTES, RPC, RPC_CALL, SERVICES, SITE, SITES, UPSTREAMS,
};
use chassis::auth::Need::{All, Known, Open};
use chassis::auth::{Rule, rule};

pub(crate) const RULES: &[Rule] = &[
    rule("/broker/{*path}", Open, Open),
    rule("/replica/{*path}", Open, Open),
    rule("/coordinator/{*path}", Open, Open),
    rule("/{*path}", Open, Open),
    rule("/broker", Open, Open),
    rule("/replica", Open, Open),
    rule("/coordinator", Open, Open),
    rule("/", Open, Open),
    // The handler authorizes the call, because the method name is in the body.
    rule(RPC, Known, Known),
    // The handler shows a result only to the call's owner.
    rule(RPC_CALL, Known, Known),
    rule(METHODS, All(Read), All(Admin)),
    rule(METHOD, All(Read), All(Admin)),
    rule(ROUTES, All(Read), All(Admin)),
    rule(ROUTE, All(Read), All(Admin)),
    rule(SITES, All(Read), All(Admin)),
    rule(SITE, All(Read), All(Admin)),
    rule(api::plan::PLAN, All(Admin), All(Admin)),
    rule(UPSTREAMS, All(Read), All(Read)),
    rule(AVAILABILITY, All(Read), All(Read)),
    rule(SERVICES, All(Read), All(Read)),
    chassis::connections::RULES[0],
    chassis::connections::RULES[1],
    // Pages load their data with the user's token, so each service authorizes the access.
    rule("/ui", Known, Known),
    rule("/ui/queues", Known, Known),
    rule("/ui/queues/{queue}", Known, Known),
    rule("/ui/queues/{queue}/send", Known, Known),
    rule("/ui/queues/{queue}/redrive", Known, Known),
    rule("/ui/queues/{queue}/purge", Known, Known),
    rule("/ui/exchanges", Known, Known),
    rule("/ui/exchanges/{exchange}", Known, Known),
    rule("/ui/exchanges/{exchange}/bind", Known, Known),
    rule("/ui/exchanges/{exchange}/unbind", Known, Known),
    rule("/ui/exchanges/{exchange}/publish", Known, Known),
    rule("/ui/live", Known, Known),
    rule("/ui/topics", Known, Known),
    rule("/ui/topics/{topic}", Known, Known),
    rule("/ui/topics/{topic}/publish", Known, Known),
    rule("/ui/topics/{topic}/reset", Known, Known),
    rule("/ui/topics/{topic}/messages", Known, Known),
    rule("/ui/topics/{topic}/subscriptions/{name}", Known, Known),
    rule("/ui/consumer-groups", Known, Known),
    rule("/ui/consumer-groups/kafka", Known, Known),
    rule("/ui/consumer-groups/kafka/reset", Known, Known),
    rule("/ui/transactions", Known, Known),
    rule("/ui/transactions/abort", Known, Known),
    rule("/ui/connections", Known, Known),
    rule("/ui/consumers", Known, Known),
    rule("/ui/store", Known, Known),
    rule("/ui/store/key", Known, Known),
    rule("/ui/store/ttl", Known, Known),
    rule("/ui/store/delete", Known, Known),
    rule("/ui/keys", Known, Known),
    rule("/ui/leases", Known, Known),
    rule("/ui/locks", Known, Known),
    rule("/ui/routes", Known, Known),
    rule("/ui/routes/{route}", Known, Known),
    rule("/ui/methods", Known, Known),
    rule("/ui/services", Known, Known),
    rule("/ui/upstreams", Known, Known),
    rule("/ui/rate-limits", Known, Known),
    rule("/ui/nodes/forget", Known, Known),
    rule("/ui/delete", Known, Known),
    rule("/ui/login", Open, Open),
    rule("/ui/logout", Open, Open),
    rule("/ui/style.css", Open, Open),
    rule("/ui/live.js", Open, Open),
    rule("/ui/icon.svg", Open, Open),
];
