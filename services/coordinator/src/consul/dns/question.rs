//! Interprets the name in a DNS query.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::rr::Name;

/// All parts are in lowercase. An empty `datacenter` is the local one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Question {
    /// `[TAG.]NAME.service[.DC].consul`, or `_NAME._TAG[.service[.DC]].consul` (RFC 2782).
    Service {
        name: String,
        tag: Option<String>,
        datacenter: String,
    },
    /// `NAME.node[.DC].consul`.
    Node {
        name: String,
        datacenter: String,
    },
    /// `HEX.addr[.DC].consul`, the target of an SRV record.
    Address(IpAddr),
    /// The domain itself.
    Apex,
    /// Another name in the domain.
    Unknown,
    OtherDomain,
}

impl Question {
    /// `domain` has the labels that stand in place of `consul`.
    pub(super) fn parse(name: &Name, domain: &[String]) -> Self {
        let labels: Vec<_> =
            name.iter().map(|label| String::from_utf8_lossy(label).to_lowercase()).collect();
        let Some(labels) = labels.strip_suffix(domain) else { return Self::OtherDomain };
        let labels: Vec<_> = labels.iter().map(String::as_str).collect();
        let is_kind = |label: &str| matches!(label, "service" | "node" | "addr");
        let (subject, kind, datacenter) = match &labels[..] {
            [] => return Self::Apex,
            [subject @ .., kind] if is_kind(kind) => (subject, *kind, ""),
            [subject @ .., kind, datacenter] if is_kind(kind) => (subject, *kind, *datacenter),
            [name, _] if name.starts_with('_') => (&labels[..2], "service", ""),
            _ => return Self::Unknown,
        };
        let datacenter = datacenter.to_owned();
        match (kind, subject) {
            ("service", [name, tag]) if name.starts_with('_') && tag.starts_with('_') => {
                let tag = (*tag != "_tcp").then(|| tag[1..].to_owned());
                Self::Service { name: name[1..].to_owned(), tag, datacenter }
            }
            ("service", [tag @ .., name]) => {
                let tag = (!tag.is_empty()).then(|| tag.join("."));
                Self::Service { name: (*name).to_owned(), tag, datacenter }
            }
            ("node", [_, ..]) => Self::Node { name: subject.join("."), datacenter },
            ("addr", [hex]) => from_hex(hex).map_or(Self::Unknown, Self::Address),
            _ => Self::Unknown,
        }
    }
}

pub(super) fn to_hex(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{:08x}", address.to_bits()),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

fn from_hex(hex: &str) -> Option<IpAddr> {
    match hex.len() {
        8 => Some(Ipv4Addr::from_bits(u32::from_str_radix(hex, 16).ok()?).into()),
        32 => Some(Ipv6Addr::from_bits(u128::from_str_radix(hex, 16).ok()?).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_name_is_recognized() {
        let service = |tag: Option<&str>, datacenter: &str| Question::Service {
            name: "web".into(),
            tag: tag.map(Into::into),
            datacenter: datacenter.into(),
        };
        for (name, expected) in [
            ("Web.Service.CONSUL.", service(None, "")),
            ("v1.2.web.service.dc2.consul.", service(Some("v1.2"), "dc2")),
            ("_web._v1.service.consul.", service(Some("v1"), "")),
            ("_web._tcp.consul.", service(None, "")),
            (
                "db.example.node.consul.",
                Question::Node { name: "db.example".into(), datacenter: String::new() },
            ),
            ("7f000101.addr.dc1.consul.", Question::Address([127, 0, 1, 1].into())),
            ("consul.", Question::Apex),
            ("service.consul.", Question::Unknown),
            ("zz.addr.consul.", Question::Unknown),
            ("web.service.consul.example.", Question::OtherDomain),
            (".", Question::OtherDomain),
        ] {
            assert_eq!(
                Question::parse(&Name::from_ascii(name).unwrap(), &["consul".to_owned()]),
                expected,
                "{name}"
            );
        }
    }
}
