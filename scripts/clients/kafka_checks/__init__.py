"""Runs real Kafka clients against the broker. scripts/test-kafka installs them and runs these tests."""
