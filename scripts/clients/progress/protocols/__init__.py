"""The real clients of each service."""

from . import amqp, consul, durable_streams, etcd, kafka, nats, redis, rest, sqs
from .client import Client, FanOut

CLIENTS: dict[str, list[type[Client]]] = {
    "broker": [
        rest.Writer,
        kafka.TopicProducer,
        kafka.GroupConsumer,
        kafka.Transactions,
        amqp.Queue,
        nats.Capture,
        sqs.Queue,
        durable_streams.Stream,
    ],
    "coordinator": [rest.Keys, etcd.Keys, consul.Keys, consul.Lookups],
    "replica": [rest.Keys, redis.Keys],
}

FAN_OUTS: dict[str, dict[str, FanOut]] = {
    "broker": {
        "AMQP queues": amqp.fan_out,
        "SQS queues behind a forward": sqs.fan_out,
        "REST queues with a capture": rest.fan_out_captured,
        "Kafka consumers": kafka.fan_out,
        "NATS subscribers": nats.fan_out,
        "REST live subscribers": rest.fan_out_live,
        "REST topic readers": rest.fan_out_stored,
        "Durable Streams readers": durable_streams.fan_out,
    },
    "coordinator": {
        "REST watches": rest.fan_out_stored,
        "etcd watches": etcd.fan_out,
        "Consul queries": consul.fan_out,
    },
    "replica": {"REST change feeds": rest.fan_out_stored, "Redis subscribers": redis.fan_out},
}
