"""The benchmark of the Kafka listener."""
