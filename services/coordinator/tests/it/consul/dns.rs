//! The DNS server.

use chassis::progress::Cause;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, Record, RecordType};
use serde_json::json;
use testkit::{eventually, free_port};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

use super::Consul;
use crate::cluster_fixture::{Node, bootstrap};

fn query(name: &str, kind: RecordType, edns_bytes: Option<u16>) -> Vec<u8> {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    if let Some(bytes) = edns_bytes {
        let mut edns = Edns::new();
        edns.set_max_payload(bytes);
        message.set_edns(edns);
    }
    message.to_vec().unwrap()
}

impl Consul {
    pub(super) async fn udp(
        &self,
        name: &str,
        kind: RecordType,
        edns_bytes: Option<u16>,
    ) -> Message {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.send_to(&query(name, kind, edns_bytes), self.dns).await.unwrap();
        let mut buffer = vec![0; usize::from(edns_bytes.unwrap_or(512))];
        let len = socket.recv(&mut buffer).await.unwrap();
        Message::from_vec(&buffer[..len]).unwrap()
    }

    async fn tcp(&self, name: &str, kind: RecordType) -> Message {
        let mut stream = TcpStream::connect(self.dns).await.unwrap();
        let query = query(name, kind, None);
        stream.write_u16(query.len().try_into().unwrap()).await.unwrap();
        stream.write_all(&query).await.unwrap();
        let mut response = vec![0; stream.read_u16().await.unwrap().into()];
        stream.read_exact(&mut response).await.unwrap();
        Message::from_vec(&response).unwrap()
    }
}

/// Returns the data of the records as sorted text.
pub(super) fn data(records: &[Record]) -> Vec<String> {
    let mut data: Vec<_> = records.iter().map(|record| record.data.to_string()).collect();
    data.sort();
    data
}

#[tokio::test]
async fn stalled_member_responds_with_servfail_unless_no_quorum_can_exist() {
    let address = format!("127.0.0.1:{}", free_port());
    let mut nodes = ["a", "b", "c"].map(Node::new);
    let settings = json!({ "consul": { "dns_listen": [address] } });
    nodes[0].options.extensions = nodes[0].options.extensions.clone().with_service(&settings);
    let [mut a, mut b, mut c] = Box::pin(bootstrap(nodes)).await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let code = async || {
        let query = query("consul.service.consul.", RecordType::A, None);
        socket.send_to(&query, &address).await.unwrap();
        let mut buffer = [0; 512];
        let len = socket.recv(&mut buffer).await.unwrap();
        Message::from_vec(&buffer[..len]).unwrap().metadata.response_code
    };
    assert_eq!(code().await, ResponseCode::NoError);

    a.progress().report(Cause::Quorum, Err("partitioned".into()));
    eventually("the query fails", async || code().await == ResponseCode::ServFail).await;
    b.abort().await;
    c.abort().await;
    eventually("the name resolves", async || code().await == ResponseCode::NoError).await;
    a.abort().await;
}

#[tokio::test]
async fn names_resolve_to_instances_that_are_not_critical() {
    let consul = Consul::start().await;
    let weights = json!({"Passing": 5, "Warning": 2});
    for (id, address, status) in [
        ("a", "127.0.1.1", "passing"),
        ("b", "::1", "warning"),
        ("c", "127.0.1.3", "critical"),
        ("d", "", "passing"),
    ] {
        let check = json!({"TTL": "1h", "Status": status});
        consul.register(json!({"Name": "web", "ID": id, "Address": address, "Port": 80, "Tags": [id], "Weights": weights, "Check": check})).await;
    }
    consul
        .server
        .put("/v1/services/db/1", r#"{"address": "quartet.node.consul", "port": 1}"#)
        .await;
    let found = ResponseCode::NoError;
    let absent = ResponseCode::NXDomain;
    for (name, kind, code, expected) in [
        ("WEB.service.consul.", RecordType::A, found, &["127.0.0.1", "127.0.1.1"][..]),
        ("web.service.dc1.consul.", RecordType::AAAA, found, &["::1"]),
        ("_web._a.service.consul.", RecordType::SRV, found, &["1 5 80 7f000101.addr.dc1.consul."]),
        (
            "d.web.service.consul.",
            RecordType::SRV,
            found,
            &["1 5 80 ip-127-0-0-1.node.dc1.consul."],
        ),
        ("7f000101.addr.dc1.consul.", RecordType::A, found, &["127.0.1.1"]),
        ("db.service.consul.", RecordType::A, found, &["127.0.0.1", "quartet.node.consul."]),
        ("b.web.service.consul.", RecordType::A, found, &[]),
        ("c.web.service.consul.", RecordType::A, absent, &[]),
        ("none.node.consul.", RecordType::A, absent, &[]),
        ("example.test.", RecordType::A, ResponseCode::ServFail, &[]),
    ] {
        let response = consul.udp(name, kind, None).await;
        assert_eq!(
            (response.metadata.response_code, data(&response.answers)),
            (code, expected.iter().map(|text| (*text).to_owned()).collect()),
            "{name}"
        );
        let is_negative = expected.is_empty() && code != ResponseCode::ServFail;
        assert_eq!(response.authorities.len(), usize::from(is_negative), "{name}");
        assert!(!response.metadata.recursion_available);
    }
    let warning = consul.udp("b.web.service.consul.", RecordType::SRV, None).await;
    assert!(
        data(&warning.answers)[0].starts_with("1 2 80 ") && data(&warning.additionals) == ["::1"]
    );
}

#[tokio::test]
async fn response_fits_its_transport() {
    let consul = Consul::start().await;
    let name = "web.service.consul.";
    for at in 1..=30 {
        consul
            .register(
                json!({"Name": "web", "ID": at.to_string(), "Address": format!("127.0.1.{at}")}),
            )
            .await;
    }
    let size = |message: Message| {
        (message.answers.len(), message.additionals.len(), message.metadata.truncation)
    };
    assert_eq!(size(consul.udp(name, RecordType::SRV, None).await), (3, 3, false));
    assert_eq!(size(consul.udp(name, RecordType::SRV, Some(4096)).await), (30, 30, false));
    assert_eq!(size(consul.tcp(name, RecordType::SRV).await), (30, 30, false));
    let (answers, additionals, is_truncated) =
        size(consul.udp(name, RecordType::SRV, Some(600)).await);
    assert!((1..30).contains(&answers) && additionals == answers && !is_truncated);
}

#[tokio::test]
async fn domain_ttl_and_truncation_follow_settings() {
    let settings =
        json!({"dns_domain": "Corp.Example.", "dns_ttl_seconds": 30, "dns_enable_truncate": true});
    let consul = Consul::start_with(coordinator::Config::default(), settings).await;
    for at in 1..=4 {
        let address = format!("127.0.1.{at}");
        consul.register(json!({"Name": "web", "ID": at.to_string(), "Address": address})).await;
    }
    for (bytes, answers, is_truncated) in [(None, 3, true), (Some(1232), 4, false)] {
        let response = consul.udp("web.service.corp.example.", RecordType::SRV, bytes).await;
        assert_eq!((response.answers.len(), response.metadata.truncation), (answers, is_truncated));
        assert!(
            data(&response.answers)
                .iter()
                .all(|target| target.ends_with(".addr.dc1.corp.example."))
        );
        assert!(
            response.answers.iter().chain(&response.additionals).all(|record| record.ttl == 30)
        );
    }
    let other = consul.udp("web.service.consul.", RecordType::A, None).await;
    assert_eq!(other.metadata.response_code, ResponseCode::ServFail);
}

#[tokio::test]
async fn answers_for_large_service_vary_and_follow_every_change() {
    let consul = Consul::start().await;
    let name = "web.service.consul.";
    for number in 1..=40 {
        let address = format!("127.0.1.{}", number % 20);
        let instance =
            json!({"Name": "web", "ID": number.to_string(), "Address": address, "Port": number});
        consul.register(instance).await;
    }
    let mut seen = std::collections::BTreeSet::new();
    eventually("every address has been returned", async || {
        let mut addresses = data(&consul.udp(name, RecordType::A, None).await.answers);
        addresses.dedup();
        assert_eq!(addresses.len(), 3);
        seen.extend(addresses);
        seen.len() == 20
    })
    .await;
    assert_eq!(consul.tcp(name, RecordType::A).await.answers.len(), 20);
    assert_eq!(consul.tcp(name, RecordType::SRV).await.answers.len(), 40);
    consul.put("agent/service/deregister/1", "").await;
    assert_eq!(consul.tcp(name, RecordType::SRV).await.answers.len(), 39);
    consul.put("agent/maintenance?enable=true", "").await;
    assert_eq!(consul.tcp(name, RecordType::SRV).await.answers.len(), 0);
}
