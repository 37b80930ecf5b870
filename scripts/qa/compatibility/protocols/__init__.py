"""Minimal AMQP, Kafka, NATS and Redis clients, so that the check of the fixtures needs only the standard library."""
