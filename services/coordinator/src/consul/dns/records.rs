//! Builds the resource records that answer a question.

use std::net::IpAddr;

use hickory_proto::op::{Query, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, NS, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::lookup::Lookup;
use super::question::{Question, to_hex};
use super::targets::{HostSet, Pool, Target, ip};
use crate::consul::Agent;

pub(super) struct Answer {
    pub(super) code: ResponseCode,
    pub(super) records: Vec<AnswerRecord>,
    pub(super) authority: Option<Record>,
}

/// A record of the answer section.
pub(super) struct AnswerRecord {
    pub(super) record: Record,
    /// The address of the name that `record` refers to, for the additional section.
    pub(super) additional: Option<Record>,
}

impl AnswerRecord {
    const fn without_additional(record: Record) -> Self {
        Self { record, additional: None }
    }
}

/// Answers with at most `limit` records of a service, which are chosen at random.
pub(super) async fn answer(
    lookup: &Lookup,
    query: &Query,
    question: Question,
    limit: usize,
) -> Answer {
    let mut found = find(lookup, query, question, limit).await;
    // A stub resolver does not follow an alias itself, so one within the domain is resolved here.
    if let Ok(records) = &mut found
        && let [only] = &records[..]
        && let RData::CNAME(CNAME(alias)) = &only.record.data
        && query.query_type != RecordType::CNAME
    {
        let question = Question::parse(alias, &lookup.agent().domain);
        let query = Query::query(alias.clone(), query.query_type);
        records.extend(find(lookup, &query, question, limit).await.unwrap_or_default());
    }
    let code = found.as_ref().err().copied().unwrap_or(ResponseCode::NoError);
    let records = found.unwrap_or_default();
    let is_negative =
        records.is_empty() && matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
    Answer { code, records, authority: is_negative.then(|| soa(lookup.agent())) }
}

async fn find(
    lookup: &Lookup,
    query: &Query,
    question: Question,
    limit: usize,
) -> Result<Vec<AnswerRecord>, ResponseCode> {
    let agent = lookup.agent();
    match question {
        Question::Service { name, tag, datacenter } => {
            let service = lookup.service(&name, tag.as_deref(), &datacenter).await?;
            if service.targets.is_empty() {
                return Err(ResponseCode::NXDomain);
            }
            if query.query_type != RecordType::SRV {
                return Ok(addresses(query, &service.hosts, limit));
            }
            let datacenter = if datacenter.is_empty() { &agent.datacenter } else { &*datacenter };
            let targets = service.targets.shuffled();
            let records = targets.filter_map(|target| srv(agent, &query.name, target, datacenter));
            Ok(records.take(limit).collect())
        }
        Question::Node { name, datacenter } => {
            let address = lookup.node(&name, &datacenter).await?.ok_or(ResponseCode::NXDomain)?;
            Ok(addresses(query, &HostSet::new([address.as_str()].into_iter()), limit))
        }
        Question::Address(address) => {
            Ok(addresses(query, &HostSet::new([address.to_string().as_str()].into_iter()), limit))
        }
        Question::Apex => Ok(match query.query_type {
            RecordType::SOA => vec![AnswerRecord::without_additional(soa(agent))],
            RecordType::NS => Vec::from_iter(name_server(agent, &query.name)),
            _ => Vec::new(),
        }),
        Question::Unknown => Err(ResponseCode::NXDomain),
        Question::OtherDomain => Err(ResponseCode::ServFail),
    }
}

/// Returns the distinct addresses of the requested type. If no host is an IP address, the answer is
/// an alias for the first one, because a name cannot have both (RFC 1034, section 3.6.2).
fn addresses(query: &Query, hosts: &HostSet, limit: usize) -> Vec<AnswerRecord> {
    let draw = |pool: &Pool<IpAddr>| -> Vec<RData> {
        pool.shuffled().take(limit).map(|address| RData::from(*address)).collect()
    };
    let data = match query.query_type {
        RecordType::A | RecordType::AAAA | RecordType::ANY | RecordType::CNAME
            if hosts.any_ip.is_empty() =>
        {
            let alias = hosts.names.shuffled().find_map(|host| host_name(host));
            Vec::from_iter(alias.map(|name| RData::CNAME(CNAME(name))))
        }
        RecordType::A => draw(&hosts.ipv4),
        RecordType::AAAA => draw(&hosts.ipv6),
        RecordType::ANY => draw(&hosts.any_ip),
        _ => Vec::new(),
    };
    data.into_iter()
        .map(|data| AnswerRecord::without_additional(record(&query.name, data)))
        .collect()
}

/// Returns the NS record that names the agent's node as the server of `zone`, with its glue record.
fn name_server(agent: &Agent, zone: &Name) -> Option<AnswerRecord> {
    let server = in_domain(agent, &[&agent.node_name, "node", &agent.datacenter])?;
    let glue = ip(&agent.node_address()).map(|address| record(&server, address.into()));
    Some(AnswerRecord { record: record(zone, RData::NS(NS(server))), additional: glue })
}

/// Returns `None` if the host of the instance is not a valid name.
fn srv(agent: &Agent, name: &Name, target: &Target, datacenter: &str) -> Option<AnswerRecord> {
    let address = ip(target.host());
    // The target of an SRV record must be a name. An IP address gets the name of its node, or else
    // a name that encodes it.
    let target_name = match address {
        Some(address) => {
            let node_name = if target.address.is_empty() {
                in_domain(agent, &[&target.node, "node", datacenter])
            } else {
                None
            };
            node_name.or_else(|| in_domain(agent, &[&to_hex(address), "addr", datacenter]))?
        }
        None => host_name(target.host())?,
    };
    let additional = address.map(|address| record(&target_name, address.into()));
    let srv = SRV::new(1, target.weight, target.port, target_name);
    Some(AnswerRecord { record: record(name, RData::SRV(srv)), additional })
}

fn soa(agent: &Agent) -> Record {
    let name = |labels: &[&str]| in_domain(agent, labels).expect("the domain was validated");
    let serial = 1;
    let refresh_seconds = 3600;
    let retry_seconds = 600;
    let expire_seconds = 86_400;
    let negative_ttl_seconds = 0;
    let soa = SOA::new(
        name(&["ns"]),
        name(&["hostmaster"]),
        serial,
        refresh_seconds,
        retry_seconds,
        expire_seconds,
        negative_ttl_seconds,
    );
    record(&name(&[]), RData::SOA(soa))
}

/// The TTL is set when the record is encoded.
fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), 0, data)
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
