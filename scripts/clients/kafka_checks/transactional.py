"""Transactional producers and a `read_committed` consumer in the soak run."""

import random
import threading
from collections.abc import Callable
from typing import Any

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient
from qa.servers import wait_until
from qa.transaction_history import PARTITIONS, History, Log, Outcome, value_of

TOPIC = "Soak.Transactions"
PRODUCERS = 2
CALL_TIMEOUT_SECONDS = 10
INTERVAL_SECONDS = 0.2
ABORTED_SHARE = 0.2
ABANDONED_SHARE = 0.05


def retry(call: Callable[[], object]) -> None:
    while True:
        try:
            call()
            return
        except KafkaException as exception:
            if not exception.args[0].retriable():
                raise
        threading.Event().wait(INTERVAL_SECONDS)


class TransactionalProducer:
    """Each transaction writes to every partition, and commits its own number as the offset of the producer's group."""

    def __init__(self, settings: dict[str, Any], name: str) -> None:
        self.name = name
        # Some faults stop all brokers. See "Metadata during failures" in docs/reference/broker/kafka.md.
        self.settings = settings | {"transactional.id": name, "metadata.recovery.strategy": "none"}
        self.consumer = Consumer(settings | {"group.id": name})
        self.producer: Producer | None = None
        self.outcomes: list[Outcome] = []
        self.errors: list[str] = []
        self.in_transaction = threading.Lock()
        self.is_running = threading.Event()
        self.is_running.set()
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        while self.is_running.wait():
            with self.in_transaction:
                # The last transaction is a commit, so that none is open during a check.
                while self.is_running.is_set() or self.outcomes[-1:] != [Outcome.COMMITTED]:
                    self.attempt_transaction()
                    threading.Event().wait(INTERVAL_SECONDS)

    def attempt_transaction(self) -> None:
        try:
            if self.producer is None:
                self.producer = Producer(self.settings)
                retry(lambda: self.producer.init_transactions(CALL_TIMEOUT_SECONDS))
            self.transact(self.producer)
        except KafkaException as exception:
            # The coordinator fences a producer whose transaction has timed out during a fault.
            if exception.args[0].code() != KafkaError._FENCED:
                self.errors.append(f"{self.name} failed in transaction {len(self.outcomes) - 1}: {exception}")
            self.producer = None

    def transact(self, producer: Producer) -> None:
        number = len(self.outcomes)
        self.outcomes.append(Outcome.ABORTED)
        producer.begin_transaction()
        has_reached_coordinator = False
        try:
            for partition in range(PARTITIONS):
                producer.produce(TOPIC, value_of(self.name, number), partition=partition)
            offsets = [TopicPartition(TOPIC, 0, number)]
            group = self.consumer.consumer_group_metadata()
            retry(lambda: producer.send_offsets_to_transaction(offsets, group, CALL_TIMEOUT_SECONDS))
            has_reached_coordinator = True
            producer.flush(CALL_TIMEOUT_SECONDS)

            choice = random.random()
            if choice < ABANDONED_SHARE:
                # As after a crash, the next producer with this ID aborts the transaction.
                self.producer = None
                return
            if choice >= ABANDONED_SHARE + ABORTED_SHARE:
                self.outcomes[number] = Outcome.UNKNOWN
                retry(lambda: producer.commit_transaction(CALL_TIMEOUT_SECONDS))
                self.outcomes[number] = Outcome.COMMITTED
                return
        except KafkaException as exception:
            if not exception.args[0].txn_requires_abort():
                raise
        try:
            retry(lambda: producer.abort_transaction(CALL_TIMEOUT_SECONDS))
        except KafkaException as exception:
            # If a fault kept the transaction from starting, the broker rejects its abort, as Kafka does.
            if has_reached_coordinator or exception.args[0].code() != KafkaError.INVALID_TXN_STATE:
                raise
            self.producer = None
        self.outcomes[number] = Outcome.ABORTED

    def suspend(self, seconds: float) -> None:
        """Waits for a new commit first."""
        start = len(self.outcomes)
        wait_until(f"{self.name} commits", lambda: Outcome.COMMITTED in self.outcomes[start:], seconds)
        self.is_running.clear()
        if not self.in_transaction.acquire(timeout=seconds):
            raise TimeoutError(f"{self.name} cannot finish its transaction")
        self.in_transaction.release()


class Transactions:
    def __init__(self, settings: dict[str, Any]) -> None:
        self.settings = settings
        self.producers = [TransactionalProducer(settings, f"soak-transactions-{index}") for index in range(PRODUCERS)]
        self.followed: Log = [{} for _ in range(PARTITIONS)]
        threading.Thread(target=self.follow, args=(settings,), daemon=True).start()

    def follow(self, settings: dict[str, Any]) -> None:
        """Reads each record as soon as it is visible, so that the check finds one that was visible too early."""
        reading = {"group.id": "-", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
        consumer = Consumer(settings | reading | {"isolation.level": "read_committed"})
        consumer.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        while True:
            message = consumer.poll(0.2)
            if message is not None and not message.error():
                self.followed[message.partition()][message.offset()] = message.value()

    def committed_offset(self, group: str, seconds: float) -> int:
        request = [ConsumerGroupTopicPartitions(group, [TopicPartition(TOPIC, 0)])]
        # After an outage of all brokers, an older client keeps the closed connection to the group's coordinator.
        admin = AdminClient(self.settings)
        futures = admin.list_consumer_group_offsets(request, require_stable=True, request_timeout=seconds)
        return futures[group].result().topic_partitions[0].offset

    def suspend_and_check(self, read_log: Callable[[str], Log], seconds: float) -> str:
        histories = []
        for producer in self.producers:
            producer.suspend(seconds)
            histories.append(History(producer.name, list(producer.outcomes)))
        for history in histories:
            self.await_last_commit(history, seconds)

        stored = read_log(TOPIC)
        errors = [error for producer in self.producers for error in producer.errors]
        errors += [error for history in histories for error in history.errors(stored)]
        if stored != self.followed:
            errors.append("the consumer that followed the transactions has received other records than the log has")
        if errors:
            raise AssertionError("\n".join(errors[:20]))
        outcomes = [outcome for history in histories for outcome in history.outcomes]
        return f"{outcomes.count(Outcome.COMMITTED)} committed transactions of {len(outcomes)}"

    def await_last_commit(self, history: History, seconds: float) -> None:
        """The coordinator writes the markers after it has acknowledged the commit."""
        number = len(history.outcomes) - 1
        value = value_of(history.producer, number)
        wait_until(
            f"the consumer has received {value!r}",
            lambda: all(value in list(partition.values()) for partition in self.followed),
            seconds,
        )
        wait_until(
            f"the group {history.producer} has the offset {number}",
            lambda: self.committed_offset(history.producer, seconds) == number,
            seconds,
        )

    def resume(self) -> None:
        for producer in self.producers:
            producer.is_running.set()
