"""The clusters between which the migration tests move data: Apache Kafka, and three brokers with tokens."""

import tempfile
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from qa.kafka_server import KafkaCluster
from qa.servers import wait_until

from .cluster import FIRST_PORT, JAVA, Cluster

WAIT_SECONDS = 300
SMALL_JVM = ["-XX:+UseSerialGC", "-Xmx512m"]
# These only make a new cluster start sooner.
KAFKA_SETTINGS = """
offsets.topic.num.partitions=2
transaction.state.log.num.partitions=2
group.initial.rebalance.delay.ms=0
log.cleaner.backoff.ms=1000
"""


@dataclass(frozen=True)
class Record:
    """The parts of a record that a mirror keeps."""

    key: bytes | None
    value: bytes | None
    timestamp: int
    headers: Any


Partitions = dict[int, dict[int, Record]]
"""For each partition, the record at each offset."""


class Site:
    """A cluster, and the operations that the tests run on it with librdkafka."""

    def __init__(self, bootstrap: str, replicas: int, tokens: dict[str, str]) -> None:
        self.bootstrap = bootstrap
        self.replicas = replicas
        self.tokens = tokens
        """The token of each role. Empty if the cluster has no authentication."""
        self.protocol = "SASL_PLAINTEXT" if tokens else "PLAINTEXT"
        self.admin = AdminClient(self.config())

    def config(self) -> dict[str, Any]:
        settings = {"bootstrap.servers": self.bootstrap, "security.protocol": self.protocol, "log_level": 2}
        if self.tokens:
            settings |= {"sasl.mechanism": "PLAIN", "sasl.username": "admin", "sasl.password": self.tokens["admin"]}
        return settings

    def create(self, topic: str, partitions: int, settings: dict[str, str] | None = None) -> None:
        new_topic = NewTopic(topic, partitions, self.replicas, config=settings or {})
        results(self.admin.create_topics([new_topic], operation_timeout=WAIT_SECONDS, request_timeout=WAIT_SECONDS))
        wait_until(f"{topic} is listed", lambda: self.partition_counts().get(topic) == partitions, WAIT_SECONDS)

    def delete(self, topics: list[str]) -> None:
        results(self.admin.delete_topics(topics, operation_timeout=WAIT_SECONDS, request_timeout=WAIT_SECONDS))
        wait_until("the topics are deleted", lambda: self.partition_counts().keys().isdisjoint(topics), WAIT_SECONDS)

    def partition_counts(self) -> dict[str, int]:
        topics = self.admin.list_topics(timeout=WAIT_SECONDS).topics
        return {name: len(topic.partitions) for name, topic in topics.items()}

    def settings(self, topic: str) -> dict[str, str]:
        (entries,) = results(self.admin.describe_configs([ConfigResource("topic", topic)]))
        return {name: entry.value for name, entry in entries.items()}

    def committed(self, group: str, topic: str) -> dict[int, int]:
        """Returns the group's offset in each partition that has one."""
        (listed,) = results(self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)]))
        offsets = [offset for offset in listed.topic_partitions if offset.topic == topic]
        return {offset.partition: offset.offset for offset in offsets if offset.offset >= 0}

    def produce(self, topic: str, records: Iterable[dict[str, Any]], codec: str = "none") -> None:
        """Each record is the keyword arguments of `Producer.produce`."""
        producer = Producer(self.config() | {"enable.idempotence": True, "compression.type": codec})
        errors: list[KafkaError | None] = []
        for record in records:
            producer.produce(topic, on_delivery=lambda error, _: errors.append(error), **record)
        if producer.flush(WAIT_SECONDS) or any(errors):
            raise RuntimeError(f"cannot produce to {topic}: {set(map(str, errors))}")

    def consumer(self, settings: dict[str, Any] | None = None) -> Consumer:
        defaults = {"group.id": "reader", "enable.auto.commit": False, "isolation.level": "read_committed"}
        return Consumer(self.config() | defaults | {"fetch.wait.max.ms": 100} | (settings or {}))

    def read(self, topic: str, isolation: str = "read_committed") -> Partitions:
        """Returns the records of a topic, and no partitions if it does not exist."""
        partitions: Partitions = {index: {} for index in range(self.partition_counts().get(topic, 0))}
        unfinished = set(partitions)
        consumer = self.consumer({"enable.partition.eof": True, "isolation.level": isolation})
        consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in partitions])
        # The end offset of each partition when its first record arrived.
        initial_ends: dict[int, int] = {}

        def is_past_initial_end(index: int, offset: int) -> bool:
            # librdkafka reports the end only after an empty fetch, which a steady producer can prevent forever.
            if index not in initial_ends:
                _, initial_ends[index] = consumer.get_watermark_offsets(TopicPartition(topic, index), cached=True)
            return 0 <= initial_ends[index] <= offset

        def has_reached_ends() -> bool:
            for message in consumer.consume(100_000, 0.1):
                if not message.error():
                    partitions[message.partition()][message.offset()] = record_of(message)
                    if is_past_initial_end(message.partition(), message.offset()):
                        unfinished.discard(message.partition())
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(message.partition())
                else:
                    raise KafkaException(message.error())
            return not unfinished

        try:
            wait_until(f"{topic} is read to its end", has_reached_ends, WAIT_SECONDS)
        finally:
            consumer.close()
        return partitions


class KafkaSite(Site):
    """One node of Apache Kafka."""

    def __init__(self, port: int = 29300, settings: str = "") -> None:
        self.temporary = tempfile.TemporaryDirectory()
        self.cluster = KafkaCluster([port], Path(self.temporary.name), [*JAVA, *SMALL_JVM], KAFKA_SETTINGS + settings)
        self.cluster.start()
        super().__init__(f"127.0.0.1:{port}", replicas=1, tokens={})

    def close(self) -> None:
        self.cluster.close()
        self.temporary.cleanup()


class QuartetSite(Site):
    """Three brokers that require tokens."""

    def __init__(self, first_port: int = FIRST_PORT) -> None:
        self.cluster = Cluster(settings='auth.tokens_file = "tokens"', first_port=first_port)
        tokens = {}
        for role in ("admin", "read"):
            tokens[role] = self.cluster.run("quartet", "token", "new", role, "--file=tokens", "--role", role).strip()
        self.cluster.start()
        super().__init__(self.cluster.bootstrap, replicas=3, tokens=tokens)

    def close(self) -> None:
        self.cluster.close()


class SteadyProducer:
    """Produces `record(number)` for consecutive numbers in the background, each exactly once."""

    INTERVAL_SECONDS = 0.02

    def __init__(self, site: Site, topic: str, record: Callable[[int], dict[str, Any]], first_number: int = 0) -> None:
        self.next_number = first_number
        self.is_stopped = threading.Event()
        self.error: Exception | None = None
        self.thread = threading.Thread(target=self.run, args=(site, topic, record), daemon=True)
        self.thread.start()

    def run(self, site: Site, topic: str, record: Callable[[int], dict[str, Any]]) -> None:
        def records() -> Iterable[dict[str, Any]]:
            while not self.is_stopped.wait(self.INTERVAL_SECONDS):
                yield record(self.next_number)
                self.next_number += 1

        try:
            site.produce(topic, records(), "lz4")
        except Exception as error:
            self.error = error

    def stop(self) -> int:
        """Waits for all acknowledgements, and returns the next number."""
        self.is_stopped.set()
        self.thread.join()
        if self.error:
            raise self.error
        return self.next_number


def record_of(message: Message) -> Record:
    _, timestamp = message.timestamp()
    return Record(message.key(), message.value(), timestamp, message.headers())


def without_offsets(partitions: Partitions) -> dict[int, list[Record]]:
    return {index: list(records.values()) for index, records in partitions.items()}


def results(futures: dict[Any, Future[Any]]) -> list[Any]:
    return [future.result(WAIT_SECONDS) for future in futures.values()]
