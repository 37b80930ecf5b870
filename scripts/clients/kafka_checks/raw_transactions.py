"""Single requests of the transaction protocol, in orders that clients produce only by chance."""

import time
from collections.abc import Callable

from qa.compatibility.protocols import kafka
from qa.compatibility.protocols.kafka_encoding import (
    TRANSACTIONAL,
    Reader,
    Record,
    compact_array,
    compact_string,
    encode_batch,
    int16,
    int32,
    int64,
    string,
)
from qa.servers import TIMEOUT_SECONDS

OK = 0
INVALID_PRODUCER_EPOCH = 47
INVALID_TXN_STATE = 48
PRODUCER_FENCED = 90
# The errors of a leader or coordinator that is moving, loading or writing markers.
RETRIED = {3, 6, 14, 15, 16, 19, 51}
NO_TAGS = b"\0"


def until_final(send: Callable[[], Reader]) -> tuple[int, Reader]:
    """Retries as a client does. `send` returns the response at its error code."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            response = send()
            code = response.int16()
            if code in RETRIED:
                raise kafka.KafkaError(f"error code {code}")
            return code, response
        except kafka.KafkaError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


class RawTransactions:
    """A producer whose caller chooses the epochs. `name` is its transactional ID and its topic.

    `produce` and `end` use version 2 of the transaction protocol.
    """

    def __init__(self, bootstrap: str, name: str, timeout_ms: int = 600_000) -> None:
        self.port = int(bootstrap.rpartition(":")[2])
        self.name = name

        def send() -> Reader:
            response = kafka.call(self.coordinator(), kafka.Api.INIT_PRODUCER_ID, string(name) + int32(timeout_ms))
            _throttle_ms = response.int32()
            return response

        code, response = until_final(send)
        if code != OK:
            raise kafka.KafkaError(f"cannot initialize {name}: error code {code}")
        self.producer_id = response.int64()

    def coordinator(self) -> int:
        return kafka.coordinator_port(self.port, self.name, kafka.CoordinatorType.TRANSACTION)

    def produce(self, epoch: int, value: str, sequence: int = 0) -> int:
        """Writes a short value to partition 0, and returns the error code."""
        record = Record(None, value, int(time.time() * 1000))
        batch = encode_batch([record], self.producer_id, sequence, epoch, TRANSACTIONAL)
        partition = int32(0) + bytes([len(batch) + 1]) + batch + NO_TAGS
        topic = compact_string(self.name) + compact_array([partition]) + NO_TAGS
        options = compact_string(self.name) + int16(kafka.ALL_REPLICAS) + int32(kafka.TIMEOUT_MS)
        request = NO_TAGS + options + compact_array([topic]) + NO_TAGS

        def send() -> Reader:
            leader = kafka.leader_port(self.port, kafka.Partition(self.name, 0))
            response = kafka.call(leader, kafka.Api.ADDING_PRODUCE, request)
            _tags = response.int8()
            _topic_count = response.compact_length()
            _topic = response.compact_string()
            _partition_count = response.compact_length()
            _index = response.int32()
            return response

        code, _ = until_final(send)
        return code

    def end(self, epoch: int, *, commits: bool) -> tuple[int, int]:
        """Returns the error code and the next epoch."""
        fields = compact_string(self.name) + int64(self.producer_id) + int16(epoch) + bytes([commits])

        def send() -> Reader:
            response = kafka.call(self.coordinator(), kafka.Api.END_EPOCH, NO_TAGS + fields + NO_TAGS)
            _tags = response.int8()
            _throttle_ms = response.int32()
            return response

        code, response = until_final(send)
        _producer_id = response.int64()
        return code, response.int16()

    def abort_in_older_protocol(self, epoch: int) -> int:
        """Returns the error code."""
        request = string(self.name) + int64(self.producer_id) + int16(epoch) + bytes([False])

        def send() -> Reader:
            response = kafka.call(self.coordinator(), kafka.Api.END_TXN, request)
            _throttle_ms = response.int32()
            return response

        code, _ = until_final(send)
        return code
