"""The requests of a member of a Kafka group with the consumer protocol (KIP-848). They all have flexible versions."""

from qa.compatibility.protocols import kafka
from qa.compatibility.protocols.kafka import Api, Member, Partition
from qa.compatibility.protocols.kafka_encoding import NONE, Reader, compact_array, compact_string, int32, int64

NO_TAGGED_FIELDS = b"\0"
JOIN_EPOCH = 0


def call(port: int, api: Api, body: bytes) -> Reader:
    """Returns the response after its throttle time."""
    response = kafka.call(port, api, NO_TAGGED_FIELDS + body + NO_TAGGED_FIELDS)
    _header_tagged_fields = response.int8()
    _throttle_ms = response.int32()
    return response


def join(port: int, group: str, topic: str) -> Member:
    """Returns the member, with its epoch as the generation."""
    port = kafka.coordinator_port(port, group)
    instance_id = compact_string(None)
    rack = compact_string(None)
    assignor = compact_string(None)
    owned_partitions = compact_array([])
    request = compact_string(group) + compact_string("member") + int32(JOIN_EPOCH) + instance_id + rack
    request += int32(kafka.TIMEOUT_MS) + compact_array([compact_string(topic)]) + assignor + owned_partitions
    response = call(port, Api.CONSUMER_GROUP_HEARTBEAT, request)
    kafka.check_error(response)
    _message = response.compact_string()
    member_id = response.compact_string()
    return Member(port, group, response.int32(), member_id)


def commit(member: Member, partition: Partition, offset: int) -> None:
    leader_epoch = int32(NONE)
    instance_id = compact_string(None)
    fields = int32(partition.index) + int64(offset) + leader_epoch + compact_string("") + NO_TAGGED_FIELDS
    topic = compact_string(partition.topic) + compact_array([fields]) + NO_TAGGED_FIELDS
    request = compact_string(member.group) + int32(member.generation) + compact_string(member.id) + instance_id
    response = call(member.coordinator_port, Api.FLEXIBLE_OFFSET_COMMIT, request + compact_array([topic]))
    _topic_count = response.compact_length()
    _topic = response.compact_string()
    _partition_count = response.compact_length()
    _index = response.int32()
    kafka.check_error(response)


def group_type(port: int, group: str) -> str:
    state_filter = compact_array([])
    type_filter = compact_array([])
    response = call(kafka.coordinator_port(port, group), Api.LIST_GROUPS, state_filter + type_filter)
    kafka.check_error(response)
    for _ in range(response.compact_length()):
        name = response.compact_string()
        _protocol_type = response.compact_string()
        _state = response.compact_string()
        listed_type = response.compact_string()
        _tagged_fields = response.int8()
        if name == group:
            return listed_type
    raise kafka.KafkaError(f"the group {group} is not listed")
