//! Builds the resource records that answer a question.

use std::collections::HashSet;
use std::net::IpAddr;

use hickory_proto::op::{Query, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, NS, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use rand::seq::SliceRandom as _;

use super::lookup::{Lookup, Target};
use super::question::{Question, to_hex};
use crate::consul::Agent;

/// No message has space for more records.
const MAX_ANSWERS: usize = 4096;

pub(super) struct Answer {
    pub(super) code: ResponseCode,
    /// Each answer with the address record of the name that it refers to.
    pub(super) records: Vec<(Record, Option<Record>)>,
    pub(super) authority: Option<Record>,
}

type Records = Vec<(Record, Option<Record>)>;

pub(super) async fn answer(lookup: &Lookup, query: &Query, question: Question) -> Answer {
    let mut found = find(lookup, query, question).await;
    // A stub resolver does not follow an alias itself, so one within the domain is resolved here.
    if let Ok(records) = &mut found
        && let [(Record { data: RData::CNAME(CNAME(alias)), .. }, _)] = &records[..]
        && query.query_type != RecordType::CNAME
    {
        let (question, query) = (
            Question::parse(alias, &lookup.agent().domain),
            Query::query(alias.clone(), query.query_type),
        );
        records.extend(find(lookup, &query, question).await.unwrap_or_default());
    }
    let code = found.as_ref().err().copied().unwrap_or(ResponseCode::NoError);
    let records = found.unwrap_or_default();
    let is_negative =
        records.is_empty() && matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
    Answer { code, records, authority: is_negative.then(|| soa(lookup.agent())) }
}

async fn find(lookup: &Lookup, query: &Query, question: Question) -> Result<Records, ResponseCode> {
    let agent = lookup.agent();
    match question {
        Question::Service { name, tag, datacenter } => {
            let mut targets = lookup.service(&name, tag.as_deref(), &datacenter).await?;
            if targets.is_empty() {
                return Err(ResponseCode::NXDomain);
            }
            targets.shuffle(&mut rand::rng());
            if query.query_type != RecordType::SRV {
                return Ok(addresses(query, targets.iter().map(host_of)));
            }
            let datacenter = if datacenter.is_empty() { &agent.datacenter } else { &*datacenter };
            let mut seen = HashSet::new();
            let distinct =
                targets.iter().filter(|it| seen.insert((host_of(it), it.port, &it.node)));
            Ok(distinct
                .filter_map(|target| srv(agent, &query.name, target, datacenter))
                .take(MAX_ANSWERS)
                .collect())
        }
        Question::Node { name, datacenter } => {
            let address = lookup.node(&name, &datacenter).await?.ok_or(ResponseCode::NXDomain)?;
            Ok(addresses(query, [address.as_str()].into_iter()))
        }
        Question::Address(address) => {
            Ok(addresses(query, [address.to_string().as_str()].into_iter()))
        }
        Question::Apex => Ok(match query.query_type {
            RecordType::SOA => vec![(soa(agent), None)],
            RecordType::NS => Vec::from_iter(
                in_domain(agent, &[&agent.node_name, "node", &agent.datacenter]).map(|server| {
                    let glue =
                        ip(&agent.node_address()).map(|address| record(&server, address.into()));
                    (record(&query.name, RData::NS(NS(server))), glue)
                }),
            ),
            _ => Vec::new(),
        }),
        Question::Unknown => Err(ResponseCode::NXDomain),
        Question::OtherDomain => Err(ResponseCode::ServFail),
    }
}

fn host_of(target: &Target) -> &str {
    if target.address.is_empty() { &target.node_address } else { &target.address }
}

/// Returns the distinct addresses of the requested type. If no host is an IP address, the answer is
/// an alias for the first one, because a name cannot have both (RFC 1034, section 3.6.2).
fn addresses<'a>(query: &Query, hosts: impl Iterator<Item = &'a str> + Clone) -> Records {
    let mut seen = HashSet::new();
    let ips: Vec<_> =
        hosts.clone().filter_map(ip).filter(|address| seen.insert(*address)).collect();
    let data: Vec<RData> = match query.query_type {
        RecordType::A | RecordType::AAAA | RecordType::ANY | RecordType::CNAME
            if ips.is_empty() =>
        {
            hosts.filter_map(host_name).map(|name| RData::CNAME(CNAME(name))).take(1).collect()
        }
        requested => (ips.into_iter().map(RData::from))
            .filter(|data| requested == RecordType::ANY || requested == data.record_type())
            .take(MAX_ANSWERS)
            .collect(),
    };
    data.into_iter().map(|data| (record(&query.name, data), None)).collect()
}

/// Returns `None` if the host of the instance is not a valid name.
fn srv(
    agent: &Agent,
    name: &Name,
    target: &Target,
    datacenter: &str,
) -> Option<(Record, Option<Record>)> {
    let address = ip(host_of(target));
    let target_name = match address {
        Some(address) => (target.address.is_empty())
            .then(|| in_domain(agent, &[&target.node, "node", datacenter]))
            .flatten()
            .or_else(|| in_domain(agent, &[&to_hex(address), "addr", datacenter]))?,
        None => host_name(host_of(target))?,
    };
    let additional = address.map(|address| record(&target_name, address.into()));
    let srv = SRV::new(1, target.weight, target.port, target_name);
    Some((record(name, RData::SRV(srv)), additional))
}

fn soa(agent: &Agent) -> Record {
    let name = |labels: &[&str]| in_domain(agent, labels).expect("the domain was validated");
    let soa = SOA::new(name(&["ns"]), name(&["hostmaster"]), 1, 3600, 600, 86_400, 0);
    record(&name(&[]), RData::SOA(soa))
}

/// The TTL is set when the record is encoded.
fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), 0, data)
}

fn ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok().map(|address: IpAddr| address.to_canonical())
}

fn host_name(host: &str) -> Option<Name> {
    from_labels(host.trim_end_matches('.').split('.'))
}

fn in_domain(agent: &Agent, parts: &[&str]) -> Option<Name> {
    let labels = parts.iter().flat_map(|part| part.split('.'));
    from_labels(labels.chain(agent.domain.iter().map(String::as_str)))
}

fn from_labels<'a>(labels: impl Iterator<Item = &'a str>) -> Option<Name> {
    Name::from_labels(labels.map(str::as_bytes)).ok()
}
