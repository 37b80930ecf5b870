"""Idempotent and transactional producers, and a consumer group, in the soak run: `soak.py ADDRESSES TOKEN`.

`crates/e2e/tests/faults/soak/libraries.rs` describes the commands on standard input.
"""

import sys
import threading
from typing import Any

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from qa.progress import Counters, require_progress
from qa.servers import wait_until
from qa.transaction_history import PARTITIONS, Log, Outcome

from . import pipelining, transactional

TOPIC = "Soak.Numbers"
CONSUMERS = 2
WAIT_SECONDS = 180
PRODUCE_INTERVAL_SECONDS = 0.02


def new_log() -> Log:
    return [{} for _ in range(PARTITIONS)]


class Load:
    def __init__(self, addresses: str, token: str) -> None:
        self.settings: dict[str, Any] = {
            "bootstrap.servers": addresses,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "soak",
            "sasl.password": token,
            "log_level": 2,
        }
        admin = AdminClient(self.settings)
        for topic in (TOPIC, pipelining.TOPIC, pipelining.CONNECTION_TOPIC, transactional.TOPIC):
            admin.create_topics([NewTopic(topic, PARTITIONS)])[topic].result(WAIT_SECONDS)
        self.java_producers = pipelining.PipeliningProducers(addresses, token)
        self.java_producers.await_first_report(WAIT_SECONDS)
        self.transactions = transactional.Transactions(self.settings)
        self.producer = Producer(self.settings | {"enable.idempotence": True, "message.timeout.ms": 0})
        self.sent = 0
        self.acknowledged, self.consumed = new_log(), new_log()
        self.acknowledged_without_offset: set[bytes | None] = set()
        self.committed = [0] * PARTITIONS
        self.errors: list[str] = []
        self.is_producing = threading.Event()
        self.is_producing.set()
        self.sending = threading.Lock()
        for work in [self.produce] + [self.consume] * CONSUMERS:
            threading.Thread(target=work, daemon=True).start()

    def store(self, log: Log, message: Message) -> None:
        partition, offset = message.partition(), message.offset()
        if message.error() or partition is None or offset is None:
            self.errors.append(str(message.error()))
        elif log[partition].setdefault(offset, message.value()) != message.value():
            self.errors.append(f"offset {offset} of partition {partition} has two values")

    def produce(self) -> None:
        def report(_: object, message: Message) -> None:
            # The success of a later batch acknowledges one that has timed out, and gives it no offset.
            if not message.error() and message.offset() is None:
                self.acknowledged_without_offset.add(message.value())
            else:
                self.store(self.acknowledged, message)

        while self.is_producing.wait():
            with self.sending:
                if self.is_producing.is_set():
                    self.producer.produce(
                        TOPIC, b"%d" % self.sent, partition=self.sent % PARTITIONS, on_delivery=report
                    )
                    self.sent += 1
            self.producer.poll(0)
            threading.Event().wait(PRODUCE_INTERVAL_SECONDS)

    def consume(self) -> None:
        def note_commit(error: KafkaError | None, partitions: list[TopicPartition]) -> None:
            for it in [] if error else partitions:
                self.committed[it.partition] = max(self.committed[it.partition], -1 if it.error else it.offset)

        # A lost or invalid committed offset shows as a record that comes again.
        group = {"group.id": "soak", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 500}
        rebalancing = {"partition.assignment.strategy": "cooperative-sticky", "on_commit": note_commit}
        consumer = Consumer(self.settings | group | rebalancing)
        consumer.subscribe([TOPIC])
        while True:
            if (message := consumer.poll(0.2)) is None or message.error():
                continue
            self.store(self.consumed, message)
            if (offset := message.offset() or 0) < self.committed[message.partition() or 0]:
                self.errors.append(f"the group received offset {offset} again after it committed {self.committed}")

    def read_log(self, topic: str) -> Log:
        log, ends = new_log(), set()
        reader = Consumer(self.settings | {"group.id": "-", "enable.auto.commit": False, "enable.partition.eof": True})
        reader.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])

        def has_reached_ends() -> bool:
            for message in reader.consume(100_000, 0.1):
                if (error := message.error()) and error.name() == "_PARTITION_EOF":
                    ends.add(message.partition())
                else:
                    self.store(log, message)
            return len(ends) == PARTITIONS

        wait_until("the whole topic is read", has_reached_ends, WAIT_SECONDS)
        reader.close()
        return log

    def counters(self) -> Counters:
        """Counts each partition separately, because a faulty broker leads only some of them."""
        counters = {"the Java producers": len(self.java_producers.acknowledged)}
        for producer in self.transactions.producers:
            counters[producer.name] = producer.outcomes.count(Outcome.COMMITTED)
        for partition in range(PARTITIONS):
            counters[f"the producer of partition {partition}"] = len(self.acknowledged[partition])
            counters[f"the consumer of partition {partition}"] = len(self.consumed[partition])
            counters[f"the offset commits of partition {partition}"] = self.committed[partition]
            counters[f"the transaction reader of partition {partition}"] = len(self.transactions.followed[partition])
        return counters

    def suspend_and_check_java_producers(self) -> None:
        self.java_producers.suspend(WAIT_SECONDS)
        if errors := self.java_producers.errors(self.read_log(pipelining.TOPIC)):
            raise AssertionError("\n".join(errors[:20]))

    def suspend_and_check(self) -> str:
        self.suspend_and_check_java_producers()
        transactions = self.transactions.suspend_and_check(self.read_log, WAIT_SECONDS)
        target = self.sent + 2 * PARTITIONS
        wait_until("the producer sends new records", lambda: self.sent >= target, WAIT_SECONDS)
        with self.sending:
            self.is_producing.clear()
        if self.producer.flush(WAIT_SECONDS):
            raise TimeoutError("the producer has unacknowledged records")
        ends = [max(partition) + 1 for partition in self.acknowledged]
        wait_until(f"the group has committed {ends}", lambda: self.committed == ends, WAIT_SECONDS)
        stored = self.read_log(TOPIC)
        for number, partition in enumerate(stored):
            if list(partition.values()) != [b"%d" % value for value in range(number, self.sent, PARTITIONS)]:
                self.errors.append(f"partition {number} has lost, duplicated or reordered a record")
            for offset, value in partition.items():
                if value in self.acknowledged_without_offset:
                    self.acknowledged[number].setdefault(offset, value)
        if not stored == self.acknowledged == self.consumed:
            self.errors.append("the log differs from the acknowledgements, or from what the group has received")
        if self.errors:
            raise AssertionError("\n".join(self.errors[:20]))
        pipelined = len(self.java_producers.acknowledged)
        return f"{self.sent} Kafka records, {pipelined} of pipelining producers, and {transactions}"

    def resume(self) -> None:
        self.is_producing.set()
        self.java_producers.resume()
        self.transactions.resume()


def main() -> None:
    load = Load(*sys.argv[1:])
    print("started", flush=True)
    for command in sys.stdin:
        match command.split():
            case ["resume"]:
                load.resume()
                print("resumed", flush=True)
            case ["progress", *_]:
                print(require_progress(load.counters), flush=True)
            case _:
                print(load.suspend_and_check(), flush=True)


if __name__ == "__main__":
    main()
