//! Sentinel's discovery commands and events. Every node responds for its own group, and the
//! replica's election decides the primary.
//!
//! <https://redis.io/docs/latest/develop/reference/sentinel-clients/>

use super::InMulti::Rejected;
use super::{LocalCommand, Member, Node, Session, Topology};
use crate::arguments::Arity::AtLeast;
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result};
use crate::reply::Reply;

pub(super) const COMMANDS: &[LocalCommand] =
    &[LocalCommand { name: "sentinel", arity: AtLeast(1), in_multi: Rejected, run: sentinel }];

/// `SENTINEL <MASTERS | MYID>`, and
/// `SENTINEL <GET-MASTER-ADDR-BY-NAME | MASTER | REPLICAS | SENTINELS | CKQUORUM | FAILOVER> group`
fn sentinel(
    session: &mut Session,
    node: &mut dyn Node,
    mut arguments: Arguments<'_>,
) -> Result<Reply> {
    session.uses_sentinel = true;
    let [subcommand] = arguments.take()?;
    let topology = node.topology();
    match (Keyword::new(subcommand).as_str(), arguments.rest()) {
        // Without a primary in the reply, a client queries the next node.
        ("masters", []) => Ok(Reply::Array(Vec::from_iter(describe_primary(&topology)))),
        ("get-master-addr-by-name", [group]) => match topology.primary_member() {
            Some(primary) if *group == topology.group => {
                Ok(Reply::Array(vec![Reply::text(&primary.host), Reply::text(primary.port)]))
            }
            _ => Ok(Reply::NullArray),
        },
        ("myid", []) => Ok(Reply::text(&topology.node)),
        ("master" | "replicas" | "slaves" | "sentinels" | "ckquorum" | "failover", [group])
            if *group != topology.group =>
        {
            Err(Error::generic("No such master with that name"))
        }
        ("master", [_]) => describe_primary(&topology)
            .ok_or_else(|| Error::generic("this node knows of no primary")),
        // The lists would report the healthy members as down.
        ("replicas" | "slaves" | "sentinels", [_]) if topology.is_partitioned => Err(Error::new(
            "MASTERDOWN this node has lost contact with its group; query another node",
        )),
        ("replicas" | "slaves", [_]) => Ok(describe_replicas(&topology)),
        ("sentinels", [_]) => Ok(describe_other_sentinels(&topology)),
        ("ckquorum", [_]) => check_quorum(&topology),
        ("failover", [_]) => node.start_failover().map(|()| Reply::OK),
        (
            name @ ("masters"
            | "myid"
            | "get-master-addr-by-name"
            | "master"
            | "replicas"
            | "slaves"
            | "sentinels"
            | "ckquorum"
            | "failover"),
            _,
        ) => Err(Error::arity(&format!("sentinel|{name}"))),
        _ => Err(Error::subcommand("SENTINEL", subcommand)),
    }
}

/// Sentinel distinguishes its quorum from the majority that authorizes a failover. Here they are equal.
fn check_quorum(topology: &Topology) -> Result<Reply> {
    let usable = topology.reachable_voters;
    if usable < topology.majority() {
        return Err(Error::new(format_args!(
            "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the \
             specified quorum for this master. Not enough available Sentinels to reach the majority \
             and authorize a failover"
        )));
    }
    let status =
        format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached");
    Ok(Reply::Status(status.into()))
}

fn describe_primary(topology: &Topology) -> Option<Reply> {
    let primary = topology.primary_member()?;
    let other_members = topology.members.len() - 1;
    let mut fields = common_fields(&topology.group, primary, "master");
    fields.extend([
        ("role-reported", Reply::text("master")),
        ("config-epoch", Reply::text(topology.epoch)),
        ("num-slaves", Reply::text(other_members)),
        ("num-other-sentinels", Reply::text(other_members)),
        ("quorum", Reply::text(topology.majority())),
    ]);
    Some(Reply::map(fields))
}

fn describe_replicas(topology: &Topology) -> Reply {
    let primary = topology.primary_member().cloned().unwrap_or_default();
    let link_status = if topology.primary.is_some() { "ok" } else { "err" };
    let mut replicas = Vec::new();
    for replica in topology.replicas() {
        let mut fields = common_fields(&address(replica), replica, "slave");
        fields.extend([
            ("role-reported", Reply::text("slave")),
            ("master-link-status", Reply::text(link_status)),
            ("master-host", Reply::text(&primary.host)),
            ("master-port", Reply::text(primary.port)),
        ]);
        replicas.push(Reply::map(fields));
    }
    Reply::Array(replicas)
}

/// Every member is also a Sentinel.
fn describe_other_sentinels(topology: &Topology) -> Reply {
    let others = topology.members.iter().filter(|member| member.name != topology.node);
    let describe = |member| Reply::map(common_fields(&address(member), member, "sentinel"));
    Reply::Array(others.map(describe).collect())
}

/// Returns the fields that Sentinel reports for an instance of any role.
fn common_fields(name: &str, member: &Member, role: &str) -> Vec<(&'static str, Reply)> {
    let is_down = member.is_down || (member.is_stalled && role == "slave");
    let flags = if is_down { format!("s_down,{role},disconnected") } else { role.to_owned() };
    vec![
        ("name", Reply::text(name)),
        ("ip", Reply::text(&member.host)),
        ("port", Reply::text(member.port)),
        ("runid", Reply::text(&member.name)),
        ("flags", Reply::text(flags)),
    ]
}

/// Sentinel names a replica or another Sentinel by its address.
fn address(member: &Member) -> String {
    format!("{}:{}", member.host, member.port)
}

impl Session {
    /// Appends Sentinel's events for a change of the primary to `out`, if the client has subscribed.
    pub fn announce_switch(&self, group: &str, old: &Member, new: &Member, out: &mut Vec<u8>) {
        let old_instance = format!("{} {}", old.host, old.port);
        let new_instance = format!("{} {}", new.host, new.port);
        let switched = format!("{group} {old_instance} {new_instance}");
        self.deliver_event("+switch-master", switched, out);
        let demoted = format!("slave {} {old_instance} @ {group} {new_instance}", address(old));
        self.deliver_event("+slave", demoted, out);
    }
}
