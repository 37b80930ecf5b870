"""The requests of a transactional Kafka producer."""

from collections.abc import Callable
from dataclasses import dataclass, field

from qa.compatibility.protocols import kafka
from qa.compatibility.protocols.kafka import Api, Partition
from qa.compatibility.protocols.kafka_encoding import (
    TRANSACTIONAL,
    Record,
    compact_string,
    encode_batch,
    int16,
    int32,
    int64,
    string,
)
from qa.servers import wait_until

# The longest timeout that the broker permits.
TRANSACTION_TIMEOUT_MS = 900_000
NO_TAGS = b"\0"
REPLACEMENT = Record("key", "replacement", timestamp=0)


@dataclass
class TransactionalProducer:
    """Each method sends requests that may be retried."""

    port: int
    transactional_id: str
    producer_id: int
    epoch: int
    sequences: dict[tuple[str, int], int] = field(default_factory=dict)

    @staticmethod
    def start(port: int, transactional_id: str) -> TransactionalProducer:
        coordinator = kafka.coordinator_port(port, transactional_id, kafka.CoordinatorType.TRANSACTION)
        request = string(transactional_id) + int32(TRANSACTION_TIMEOUT_MS)
        response = kafka.call(coordinator, Api.INIT_PRODUCER_ID, request)
        _throttle_ms = response.int32()
        kafka.check_error(response)
        return TransactionalProducer(port, transactional_id, producer_id=response.int64(), epoch=response.int16())

    def call_coordinator(self, api: Api, fields: bytes, skip_to_error: Callable[..., None] | None = None) -> None:
        port = kafka.coordinator_port(self.port, self.transactional_id, kafka.CoordinatorType.TRANSACTION)
        request = string(self.transactional_id) + int64(self.producer_id) + int16(self.epoch) + fields
        response = kafka.call(port, api, request)
        _throttle_ms = response.int32()
        if skip_to_error:
            skip_to_error(response)
        kafka.check_error(response)

    def produce(self, partition: Partition, records: list[Record]) -> None:
        self.call_coordinator(Api.ADD_PARTITIONS_TO_TXN, partition.with_fields(b""), kafka.enter_partition)
        sequence = self.sequences.get((partition.topic, partition.index), 0)
        batch = encode_batch(records, self.producer_id, sequence, self.epoch, TRANSACTIONAL)
        kafka.send_batch(kafka.leader_port(self.port, partition), partition, batch, self.transactional_id)
        self.sequences[partition.topic, partition.index] = sequence + len(records)

    def send_offset(self, group: str, partition: Partition, offset: int) -> None:
        self.call_coordinator(Api.ADD_OFFSETS_TO_TXN, string(group))
        request = string(self.transactional_id) + string(group) + int64(self.producer_id) + int16(self.epoch)
        request += partition.with_fields(int64(offset) + string(""))
        response = kafka.call(kafka.coordinator_port(self.port, group), Api.TXN_OFFSET_COMMIT, request)
        _throttle_ms = response.int32()
        kafka.enter_partition(response)
        kafka.check_error(response)

    def commit(self) -> None:
        self.call_coordinator(Api.END_TXN, b"\1")

    def commit_and_end_epoch(self) -> None:
        """Commits with version 2 of the protocol, in which the coordinator stores the producer's next epoch."""
        port = kafka.coordinator_port(self.port, self.transactional_id, kafka.CoordinatorType.TRANSACTION)
        fields = compact_string(self.transactional_id) + int64(self.producer_id) + int16(self.epoch) + b"\1"
        response = kafka.call(port, Api.END_EPOCH, NO_TAGS + fields + NO_TAGS)
        _tags = response.int8()
        _throttle_ms = response.int32()
        kafka.check_error(response)
        if (response.int64(), response.int16()) != (self.producer_id, self.epoch + 1):
            raise RuntimeError("the coordinator did not return the next epoch")

    def abort(self) -> None:
        self.call_coordinator(Api.END_TXN, b"\0")


def replace_producer(port: int, transactional_id: str, partition: Partition) -> list[str | None]:
    """Starts the producer again, which aborts its open transaction, and commits a record.

    Returns the committed values of the partition. The record becomes visible only if no earlier transaction is open.
    """

    def committed_values() -> list[str | None]:
        return [record.value for record in kafka.fetch_all(port, partition, kafka.Isolation.READ_COMMITTED)]

    producer = TransactionalProducer.start(port, transactional_id)
    producer.produce(partition, [REPLACEMENT])
    producer.commit()
    wait_until("the new record is visible", lambda: REPLACEMENT.value in committed_values())
    return committed_values()
