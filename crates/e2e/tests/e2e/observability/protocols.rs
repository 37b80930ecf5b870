//! The table of protocols, with the spans and the metrics that the requests of `traffic` must cause.

use std::pin::Pin;

use super::services::Target;
use super::traffic::{self, BUSY, IDLE};

type Attribute = (&'static str, &'static str);
type Traffic = for<'a> fn(Target<'a>) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

pub(super) struct Protocol {
    /// The span attribute `quartet.protocol`, and the label `protocol` of the recorded series.
    pub(super) name: &'static str,
    /// The title of its row in Grafana, which a heading of the troubleshooting page also contains.
    pub(super) title: &'static str,
    pub(super) service: &'static str,
    /// The setting that has the listener's address.
    pub(super) listener: &'static str,
    /// Further settings that the traffic needs.
    pub(super) settings: &'static str,
    /// Sends requests that succeed, that fail, and that an idle client repeats.
    pub(super) traffic: Traffic,
    pub(super) spans: &'static [ExpectedSpan],
    /// An attribute that only the spans of the idle requests would have.
    pub(super) idle_attribute: Option<Attribute>,
    /// The start of a line of `/metrics` for its requests, its errors and its latency.
    pub(super) metrics: &'static [&'static str],
}

#[derive(Debug)]
pub(super) struct ExpectedSpan {
    pub(super) name: &'static str,
    pub(super) error_type: Option<&'static str>,
    pub(super) attributes: &'static [Attribute],
}

const BUSY_AGENT: Attribute = ("user_agent.original", BUSY);
const IDLE_AGENT: Attribute = ("user_agent.original", IDLE);

pub(super) const PROTOCOLS: &[Protocol] =
    &[KAFKA, AMQP, NATS, SQS, DURABLE_STREAMS, REDIS, ETCD_GRPC, ETCD_JSON, CONSUL, DNS];

pub(super) const KAFKA: Protocol = Protocol {
    name: "kafka",
    title: "Kafka",
    service: "broker",
    listener: "kafka.listen",
    settings: "kafka.initial_rebalance_delay_ms = 0",
    traffic: |target| Box::pin(traffic::kafka(target)),
    spans: &[
        ExpectedSpan {
            name: "publish orders",
            error_type: None,
            attributes: &[
                ("messaging.system", "kafka"),
                ("messaging.operation.type", "send"),
                ("messaging.client.id", BUSY),
                ("messaging.destination.name", "orders"),
                ("messaging.destination.partition.id", "0"),
                ("messaging.kafka.offset", "2"),
                ("messaging.batch.message_count", "1"),
            ],
        },
        ExpectedSpan {
            name: "receive orders",
            error_type: None,
            attributes: &[
                ("messaging.operation.type", "receive"),
                ("messaging.destination.partition.id", "0"),
                ("messaging.kafka.offset", "1"),
                ("messaging.batch.message_count", "2"),
            ],
        },
        ExpectedSpan {
            name: "commit orders",
            error_type: None,
            attributes: &[
                ("messaging.operation.type", "settle"),
                ("messaging.consumer.group.name", "billing"),
                ("messaging.destination.partition.id", "0"),
                ("messaging.kafka.offset", "1"),
            ],
        },
        ExpectedSpan {
            name: "JoinGroup",
            error_type: None,
            attributes: &[("messaging.consumer.group.name", "billing")],
        },
        ExpectedSpan {
            name: "receive orders",
            error_type: Some("OFFSET_OUT_OF_RANGE"),
            attributes: &[("messaging.kafka.offset", "99"), ("quartet.kafka.error_code", "1")],
        },
        ExpectedSpan {
            name: "Heartbeat",
            error_type: Some("UNKNOWN_MEMBER_ID"),
            attributes: &[("messaging.consumer.group.name", "billing")],
        },
    ],
    idle_attribute: Some(("messaging.client.id", IDLE)),
    metrics: &[
        r#"kafka_server_request_duration_seconds_count{api="Produce"} 2"#,
        r#"kafka_server_request_duration_seconds_bucket{le="+Inf",api="Produce"} 2"#,
        r#"kafka_server_errors_total{error="UnknownMemberId"} 1"#,
        r#"messaging_quartet_consumer_group_rebalances_total{messaging_consumer_group_name="billing"} 1"#,
        r#"messaging_quartet_consumer_group_lag_messages{messaging_consumer_group_name="billing",messaging_destination_name="orders"} 2"#,
    ],
};

const AMQP: Protocol = Protocol {
    name: "amqp",
    title: "AMQP",
    service: "broker",
    listener: "amqp.listen",
    settings: "",
    traffic: |target| Box::pin(traffic::amqp(target)),
    spans: &[
        ExpectedSpan {
            name: "publish tasks",
            error_type: None,
            attributes: &[
                ("messaging.system", "rabbitmq"),
                ("messaging.operation.type", "send"),
                ("messaging.client.id", BUSY),
                ("messaging.destination.name", "amq.default"),
            ],
        },
        ExpectedSpan {
            name: "queue.declare",
            error_type: None,
            attributes: &[("messaging.destination.name", "tasks"), ("quartet.amqp.vhost", "/")],
        },
        ExpectedSpan {
            name: "queue.declare",
            error_type: Some("NOT_FOUND"),
            attributes: &[
                ("messaging.destination.name", "missing"),
                ("quartet.amqp.reply_code", "404"),
            ],
        },
    ],
    idle_attribute: Some(("messaging.client.id", IDLE)),
    metrics: &[
        r#"amqp_server_published_messages_total{outcome="stored"} 1"#,
        r#"amqp_server_method_duration_seconds_bucket{le="+Inf",method="queue.declare"} 3"#,
        r#"amqp_server_errors_total{code="404"} 1"#,
    ],
};

const NATS: Protocol = Protocol {
    name: "nats",
    title: "NATS",
    service: "broker",
    listener: "nats.listen",
    settings: "",
    traffic: |target| Box::pin(traffic::nats(target)),
    spans: &[
        ExpectedSpan {
            name: "publish prices.eu",
            error_type: None,
            attributes: &[
                ("messaging.system", "nats"),
                ("messaging.operation.type", "send"),
                ("messaging.client.id", BUSY),
                ("messaging.destination.name", "prices.eu"),
            ],
        },
        ExpectedSpan {
            name: "subscribe",
            error_type: None,
            attributes: &[
                ("messaging.destination.name", "prices.*"),
                ("messaging.consumer.group.name", "billing"),
            ],
        },
        ExpectedSpan { name: "connection", error_type: Some("invalid_subject"), attributes: &[] },
    ],
    idle_attribute: Some(("messaging.client.id", IDLE)),
    metrics: &[
        "nats_server_published_messages_total 2",
        "nats_server_delivered_messages_total 1",
        r#"nats_server_flush_duration_seconds_bucket{le="+Inf"} 2"#,
        r#"nats_server_errors_total{error="invalid_subject"} 1"#,
    ],
};

const SQS: Protocol = Protocol {
    name: "sqs",
    title: "SQS",
    service: "broker",
    listener: "listen",
    settings: "",
    traffic: |target| Box::pin(traffic::sqs(target)),
    spans: &[
        ExpectedSpan {
            name: "POST AmazonSQS.SendMessage",
            error_type: None,
            attributes: &[
                ("messaging.system", "aws_sqs"),
                ("messaging.operation.type", "send"),
                ("messaging.destination.name", "jobs"),
                ("rpc.method", "AmazonSQS/SendMessage"),
                BUSY_AGENT,
            ],
        },
        ExpectedSpan {
            name: "POST AmazonSQS.ReceiveMessage",
            error_type: None,
            attributes: &[("messaging.batch.message_count", "1")],
        },
        ExpectedSpan {
            name: "POST AmazonSQS.SendMessage",
            error_type: Some("QueueDoesNotExist"),
            attributes: &[("messaging.destination.name", "missing")],
        },
        ExpectedSpan {
            name: "POST AmazonSQS.DeleteMessageBatch",
            error_type: Some("ReceiptHandleIsInvalid"),
            attributes: &[("http.response.status_code", "200")],
        },
    ],
    idle_attribute: Some(IDLE_AGENT),
    metrics: &[
        r#"sqs_server_request_duration_seconds_count{action="SendMessage"} 2"#,
        r#"sqs_server_request_duration_seconds_bucket{le="+Inf",action="SendMessage"} 2"#,
        r#"sqs_server_errors_total{error="QueueDoesNotExist"} 1"#,
        r#"sqs_server_errors_total{error="ReceiptHandleIsInvalid"} 1"#,
    ],
};

const DURABLE_STREAMS: Protocol = Protocol {
    name: "durable-streams",
    title: "Durable Streams",
    service: "broker",
    listener: "listen",
    settings: "broker.streams.long_poll_seconds = 1",
    traffic: |target| Box::pin(traffic::durable_streams(target)),
    spans: &[
        ExpectedSpan {
            name: "POST /streams/{*path}",
            error_type: None,
            attributes: &[
                ("messaging.operation.type", "send"),
                ("messaging.destination.name", "chat"),
                BUSY_AGENT,
            ],
        },
        ExpectedSpan {
            name: "GET /streams/{*path}",
            error_type: None,
            attributes: &[("messaging.operation.type", "receive")],
        },
        ExpectedSpan {
            name: "POST /streams/{*path}",
            error_type: Some("STREAM_NOT_FOUND"),
            attributes: &[("messaging.destination.name", "missing")],
        },
    ],
    idle_attribute: Some(IDLE_AGENT),
    metrics: &[
        r#"durable_streams_server_request_duration_seconds_count{operation="append"} 2"#,
        r#"durable_streams_server_request_duration_seconds_bucket{le="+Inf",operation="live-read"}"#,
        r#"durable_streams_server_errors_total{error="STREAM_NOT_FOUND"} 1"#,
    ],
};

const REDIS: Protocol = Protocol {
    name: "redis",
    title: "Redis",
    service: "replica",
    listener: "redis.listen",
    settings: "",
    traffic: |target| Box::pin(traffic::redis(target)),
    spans: &[
        ExpectedSpan {
            name: "set",
            error_type: None,
            attributes: &[
                ("db.system.name", "redis"),
                ("db.operation.name", "set"),
                ("db.namespace", "0"),
            ],
        },
        ExpectedSpan {
            name: "lpush",
            error_type: Some("WRONGTYPE"),
            attributes: &[("db.response.status_code", "WRONGTYPE")],
        },
        ExpectedSpan { name: "unknown", error_type: Some("ERR"), attributes: &[] },
    ],
    idle_attribute: Some(("db.operation.name", "ping")),
    metrics: &[
        r#"redis_server_commands_total{command="set"} 1"#,
        r#"redis_server_request_duration_seconds_bucket{le="+Inf",kind="write"} 2"#,
        r#"redis_server_errors_total{error="WRONGTYPE"} 1"#,
    ],
};

const ETCD_GRPC: Protocol = Protocol {
    name: "etcd-grpc",
    title: "etcd",
    service: "coordinator",
    listener: "listen",
    settings: "",
    traffic: |target| Box::pin(traffic::etcd_grpc(target)),
    spans: &[
        ExpectedSpan {
            name: "POST /etcdserverpb.KV/Put",
            error_type: None,
            attributes: &[
                ("rpc.system.name", "grpc"),
                ("rpc.method", "etcdserverpb.KV/Put"),
                ("rpc.status_code", "OK"),
                BUSY_AGENT,
            ],
        },
        // By the conventions for gRPC, a client's mistake does not fail the server span.
        ExpectedSpan {
            name: "POST /etcdserverpb.KV/Put",
            error_type: None,
            attributes: &[
                ("rpc.status_code", "INVALID_ARGUMENT"),
                ("quartet.etcd.error", "etcdserver: key is not provided"),
            ],
        },
    ],
    idle_attribute: Some(IDLE_AGENT),
    metrics: &[
        r#"grpc_server_handled_total{grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Put",grpc_code="InvalidArgument"} 1"#,
        r#"grpc_server_handling_seconds_bucket{le="+Inf",grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Put"} 2"#,
    ],
};

const ETCD_JSON: Protocol = Protocol {
    name: "etcd-json",
    title: "etcd",
    service: "coordinator",
    listener: "listen",
    settings: "",
    traffic: |target| Box::pin(traffic::etcd_json(target)),
    spans: &[
        ExpectedSpan {
            name: "POST /v3/kv/put",
            error_type: None,
            attributes: &[
                ("rpc.method", "etcdserverpb.KV/Put"),
                ("http.response.status_code", "200"),
                BUSY_AGENT,
            ],
        },
        ExpectedSpan {
            name: "POST /v3/kv/put",
            error_type: None,
            attributes: &[
                ("quartet.problem.code", "InvalidArgument"),
                ("quartet.etcd.error", "etcdserver: key is not provided"),
            ],
        },
    ],
    idle_attribute: Some(IDLE_AGENT),
    metrics: &[
        r#"http_server_request_duration_seconds_count{http_request_method="POST",http_route="/v3/kv/put",http_response_status_code="400"} 1"#,
        r#"http_server_request_duration_seconds_bucket{le="+Inf",http_request_method="POST",http_route="/v3/kv/put""#,
    ],
};

const CONSUL: Protocol = Protocol {
    name: "consul",
    title: "Consul",
    service: "coordinator",
    listener: "consul.listen",
    settings: "",
    traffic: |target| Box::pin(traffic::consul(target)),
    spans: &[
        ExpectedSpan { name: "PUT /v1/kv/{*name}", error_type: None, attributes: &[BUSY_AGENT] },
        ExpectedSpan {
            name: "GET /v1/kv/{*name}",
            error_type: None,
            attributes: &[("quartet.consul.blocking", "true")],
        },
        ExpectedSpan {
            name: "PUT /v1/session/renew/{*name}",
            error_type: None,
            attributes: &[("quartet.problem.code", "not-found")],
        },
    ],
    idle_attribute: Some(IDLE_AGENT),
    metrics: &[
        r#"consul_server_request_duration_seconds_count{endpoint="kv",blocking="true"} 2"#,
        r#"consul_server_request_duration_seconds_bucket{le="+Inf",endpoint="kv",blocking="false"} 1"#,
        r#"http_server_request_duration_seconds_count{http_request_method="PUT",http_route="/v1/session/renew/{*name}",http_response_status_code="404"} 1"#,
    ],
};

const DNS: Protocol = Protocol {
    name: "dns",
    title: "DNS",
    service: "coordinator",
    listener: "consul.dns_listen",
    settings: "",
    traffic: |target| Box::pin(traffic::dns(target)),
    spans: &[
        ExpectedSpan {
            name: "DNS query",
            error_type: None,
            attributes: &[
                ("dns.question.name", "consul.service.consul."),
                ("dns.response_code", "NOERROR"),
                ("network.transport", "udp"),
            ],
        },
        ExpectedSpan {
            name: "DNS query",
            error_type: Some("SERVFAIL"),
            attributes: &[("dns.question.name", "example.com.")],
        },
    ],
    idle_attribute: None,
    metrics: &[
        r#"coordinator_dns_responses_total{code="SERVFAIL"} 1"#,
        "coordinator_dns_foreign_queries_total 1",
        r#"coordinator_dns_query_duration_seconds_bucket{le="+Inf"} 2"#,
    ],
};
