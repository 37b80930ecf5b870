"""The broker's dimensions: stored bytes, messages, keys and names."""

import os
import time

from qa.growth.client import Client, concurrently, in_batches
from qa.growth.cost import KIB, MIB, format_bytes
from qa.growth.run import Dimension, Fault, Run, wait_until_idle

BULK_MESSAGE = os.urandom(64 * KIB)
BULK_MESSAGES_PER_MIB = MIB // len(BULK_MESSAGE)
SMALL_MESSAGE = "m" * 256
BATCH_MESSAGES = 1000
IDLE_SECONDS = 5

MAX_RESTART_READ_BYTES = 500 * MIB
"""A broker with a larger log must not read all of it at a restart."""


def publish_mib(client: Client, mib: int, topics: list[str]) -> None:
    """Publishes `mib` MiB in messages of 64 KiB to the topics in turn."""

    def publish(number: int) -> None:
        topic = topics[number % len(topics)]
        client.call("POST", f"/v1/topics/{topic}/messages", BULK_MESSAGE)

    concurrently(mib * BULK_MESSAGES_PER_MIB, publish)


def stored_bytes(run: Run, topic_count: int) -> None:
    broker = run.single_node("broker")
    client = broker.client
    topics = [f"t{number}" for number in range(topic_count)]
    concurrently(topic_count, lambda number: client.call("PUT", f"/v1/topics/{topics[number]}", {}))
    with run.measure("publish 1 MiB", run.size, [broker]):
        publish_mib(client, run.size, topics)
    run.restart("MiB", broker)
    read_bytes = broker.usage().read_bytes
    is_large_log = run.size * MIB > MAX_RESTART_READ_BYTES
    if is_large_log and read_bytes > MAX_RESTART_READ_BYTES:
        raise Fault(f"the restart read {format_bytes(read_bytes)}")


def bytes_in_one_topic(run: Run) -> None:
    stored_bytes(run, topic_count=1)


def bytes_in_many_topics(run: Run) -> None:
    stored_bytes(run, topic_count=1000)


def topic_messages(run: Run) -> None:
    broker = run.single_node("broker")
    client = broker.client
    messages = "/v1/topics/t/messages"
    client.call("PUT", "/v1/topics/t", {})

    def publish(batch: range) -> None:
        client.post_lines(messages, ({"data": SMALL_MESSAGE} for _ in batch))

    def read(number: int) -> None:
        # Offsets in the middle of the topic are not in the cache of its newest entries.
        client.call("GET", f"{messages}?limit=1&from={(run.size // 4 + number * BATCH_MESSAGES) % run.size}")

    with run.measure("publish a message", run.size, [broker]):
        in_batches(run.size, BATCH_MESSAGES, publish)
    run.probe("read an old message", [broker], read)
    run.restart("message", broker)


def queued_messages(run: Run) -> None:
    broker = run.single_node("broker")
    client = broker.client
    client.call("PUT", "/v1/queues/q", {"capacity": {"messages": run.size}})

    def send(batch: range) -> None:
        client.post_lines("/v1/queues/q/messages", ({"data": SMALL_MESSAGE} for _ in batch))

    def consume(_: int) -> None:
        received = client.call("POST", "/v1/queues/q/receive", {"max": 1}).json()
        client.call("POST", "/v1/queues/q/ack", {"ack_ids": [received["messages"][0]["ack_id"]]})

    with run.measure("send a message", run.size, [broker]):
        in_batches(run.size, BATCH_MESSAGES, send)
    run.probe("receive and ack", [broker], consume)
    run.restart("message", broker)


def compacted_keys(run: Run) -> None:
    broker = run.single_node("broker")
    client = broker.client
    messages = "/v1/topics/t/messages"
    client.call("PUT", "/v1/topics/t", {"compact_by_key": True})

    def publish(batch: range) -> None:
        client.post_lines(messages, ({"key": f"k{number}", "data": SMALL_MESSAGE} for number in batch))

    def overwrite(number: int) -> None:
        client.call("POST", messages, SMALL_MESSAGE.encode(), {"x-key": f"k{number}"})

    with run.measure("publish a key", run.size, [broker]):
        in_batches(run.size, BATCH_MESSAGES, publish)
    run.probe("overwrite a key", [broker], overwrite)
    run.restart("key", broker)


def names(run: Run) -> None:
    brokers = run.brokers(3)
    client = brokers[0].client

    def create(number: int) -> None:
        client.call("PUT", f"/v1/topics/t{number}", {})
        client.call("PUT", f"/v1/topics/t{number}/subscriptions/s", {})
        client.call("PUT", f"/v1/queues/q{number}", {})

    def publish(_: int) -> None:
        client.call("POST", "/v1/topics/t0/messages", SMALL_MESSAGE.encode())

    with run.measure("create one of each", run.size, brokers):
        concurrently(run.size, create, threads=4)
    wait_until_idle(brokers)
    with run.measure("idle second, per one of each", run.size * IDLE_SECONDS, brokers, retains=False):
        time.sleep(IDLE_SECONDS)
    run.probe("publish a message", brokers, publish)
    run.restart("one of each", brokers[-1])


DIMENSIONS = [
    Dimension("broker-bytes", "MiB in one topic", 200, bytes_in_one_topic),
    Dimension("broker-bytes-in-many-topics", "MiB in 1,000 topics", 250, bytes_in_many_topics),
    Dimension("broker-topic-messages", "messages of 256 bytes", 300_000, topic_messages),
    Dimension("broker-queued-messages", "messages of 256 bytes", 100_000, queued_messages),
    Dimension("broker-compacted-keys", "keys", 30_000, compacted_keys),
    Dimension("broker-names", "topics, subscriptions and queues on 3 brokers", 200, names),
]
