//! The field numbers of each message, as in etcd's `rpc.proto`, `kv.proto`, `auth.proto`,
//! `v3lock.proto` and `v3election.proto`, and in gRPC's `health.proto`.

use prost::encoding::WireType;

use super::super::{self as etcd, OpResponse};
use super::{DecodeError, Field, Limits, Message, skip_field};

/// Implements [`Message`] for structs, given the number of each field.
macro_rules! messages {
    ($($name:ident { $($number:literal: $($field:tt).+),* })*) => {$(
        #[allow(unused_variables, reason = "some messages have no fields")]
        impl Message for etcd::$name {
            fn encoded_len(&self) -> usize {
                0 $(+ if self.$($field).+.is_omitted() { 0 } else { self.$($field).+.field_len($number) })*
            }

            fn encode(&self, output: &mut Vec<u8>) {
                $(if !self.$($field).+.is_omitted() {
                    self.$($field).+.encode_field($number, output);
                })*
            }

            fn merge_field(
                &mut self,
                number: u32,
                wire_type: WireType,
                input: &mut &[u8],
                limits: &mut Limits,
            ) -> Result<(), DecodeError> {
                match number {
                    $($number => self.$($field).+.merge(wire_type, input, limits),)*
                    _ => skip_field(number, wire_type, input),
                }
            }
        }
    )*};
}

/// Implements [`Message`] for structs whose optional fields form one `oneof`.
macro_rules! oneofs {
    ($($name:ident { $($number:literal: $field:ident),* })*) => {$(
        impl Message for etcd::$name {
            fn encoded_len(&self) -> usize {
                0 $(+ self.$field.field_len($number))*
            }

            fn encode(&self, output: &mut Vec<u8>) {
                $(self.$field.encode_field($number, output);)*
            }

            fn merge_field(
                &mut self,
                number: u32,
                wire_type: WireType,
                input: &mut &[u8],
                limits: &mut Limits,
            ) -> Result<(), DecodeError> {
                match number {
                    $($number => {
                        *self = Self { $field: self.$field.take(), ..Self::default() };
                        self.$field.merge(wire_type, input, limits)
                    })*
                    _ => skip_field(number, wire_type, input),
                }
            }
        }
    )*};
}

oneofs! {
    OpRequest { 1: request_range, 2: request_put, 3: request_delete_range, 4: request_txn }
    WatchRequest { 1: create_request, 2: cancel_request, 3: progress_request }
}

messages! {
    Empty {}
    Header { 1: cluster_id, 2: member_id, 3: revision, 4: raft_term }
    HeaderOnly { 1: header }

    KeyValue { 1: key, 2: create_revision, 3: mod_revision, 4: version, 5: value, 6: lease }
    RangeRequest {
        1: key, 2: range_end, 3: limit, 4: revision, 5: sort_order, 6: sort_target, 7: serializable,
        8: keys_only, 9: count_only, 10: min_mod_revision, 11: max_mod_revision,
        12: min_create_revision, 13: max_create_revision
    }
    RangeResponse { 1: header, 2: kvs, 3: more, 4: count }
    PutRequest { 1: key, 2: value, 3: lease, 4: prev_kv, 5: ignore_value, 6: ignore_lease }
    PutResponse { 1: header, 2: prev_kv }
    DeleteRangeRequest { 1: key, 2: range_end, 3: prev_kv }
    DeleteRangeResponse { 1: header, 2: deleted, 3: prev_kvs }
    CompactionRequest { 1: revision }
    CompareRequest {
        1: result, 2: target, 3: key, 4: version, 5: create_revision, 6: mod_revision, 7: value,
        8: lease, 64: range_end
    }
    TxnRequest { 1: compare, 2: success, 3: failure }
    TxnResponse { 1: header, 2: succeeded, 3: responses }

    WatchCreateRequest {
        1: key, 2: range_end, 3: start_revision, 4: progress_notify, 5: filters, 6: prev_kv,
        7: watch_id, 8: fragment
    }
    WatchCancelRequest { 1: watch_id }
    WatchProgressRequest {}
    WatchResponse {
        1: header, 2: watch_id, 3: created, 4: canceled, 5: compact_revision, 6: cancel_reason,
        7: fragment
    }
    WatchEvents {
        1: response.header, 2: response.watch_id, 3: response.created, 4: response.canceled,
        5: response.compact_revision, 6: response.cancel_reason, 7: response.fragment, 11: events
    }
    Event { 1: kind, 2: kv, 3: prev_kv }

    LeaseGrantRequest { 1: ttl, 2: id }
    LeaseGrantResponse { 1: header, 2: id, 3: ttl }
    LeaseRequest { 1: id }
    LeaseKeepAliveResponse { 1: header, 2: id, 3: ttl }
    LeaseTimeToLiveRequest { 1: id, 2: keys }
    LeaseTimeToLiveResponse { 1: header, 2: id, 3: ttl, 4: granted_ttl, 5: keys }
    LeaseLeasesResponse { 1: header, 2: leases }
    LeaseStatus { 1: id }

    Member { 1: id, 2: name, 3: peer_urls, 4: client_urls, 5: is_learner }
    MemberAddRequest { 1: peer_urls, 2: is_learner }
    MemberAddResponse { 1: header, 2: member, 3: members }
    MemberRequest { 1: id }
    MemberUpdateRequest { 1: id, 2: peer_urls }
    MemberListRequest { 1: linearizable }
    MemberListResponse { 1: header, 2: members }

    StatusResponse {
        1: header, 2: version, 3: db_size, 4: leader, 5: raft_index, 6: raft_term,
        7: raft_applied_index, 8: errors, 9: db_size_in_use, 10: is_learner
    }
    AlarmRequest { 1: action, 2: member_id, 3: alarm }
    AlarmResponse { 1: header, 2: alarms }
    AlarmMember { 1: member_id, 2: alarm }
    HashResponse { 1: header, 2: hash }
    HashKvRequest { 1: revision }
    HashKvResponse { 1: header, 2: hash, 3: compact_revision, 4: hash_revision }
    SnapshotResponse { 2: remaining_bytes, 3: blob }
    MoveLeaderRequest { 1: target_id }
    DowngradeRequest { 1: action, 2: version }

    AuthRequest { 1: name, 2: role }
    RoleRequest { 1: 0.role }
    GrantRoleRequest { 1: 0.user, 2: 0.role }
    PasswordRequest { 1: name, 2: password, 3: options, 4: hashed_password }
    ChangePasswordRequest { 1: 0.name, 2: 0.password, 3: 0.hashed_password }
    UserOptions { 1: no_password }
    GrantPermissionRequest { 1: name, 2: perm }
    RevokePermissionRequest { 1: role, 2: key, 3: range_end }
    PermissionMessage { 1: kind, 2: key, 3: range_end }
    AuthStatusResponse { 1: header, 2: enabled, 3: auth_revision }
    AuthenticateResponse { 1: header, 2: token }
    UsersResponse { 1: header, 2: users }
    RolesResponse { 1: header, 2: roles }
    RoleResponse { 1: header, 2: perm }

    LockRequest { 1: name, 2: lease }
    LockResponse { 1: header, 2: key }
    UnlockRequest { 1: key }
    CampaignRequest { 1: name, 2: lease, 3: value }
    CampaignResponse { 1: header, 2: leader }
    LeaderKey { 1: name, 2: key, 3: rev, 4: lease }
    ProclaimRequest { 1: leader, 2: value }
    ResignRequest { 1: leader }
    LeaderRequest { 1: name }
    LeaderResponse { 1: header, 2: kv }

    HealthCheckRequest { 1: service }
    HealthCheckResponse { 1: status }
}

impl Message for OpResponse {
    fn encoded_len(&self) -> usize {
        match self {
            Self::Range(response) => response.field_len(1),
            Self::Put(response) => response.field_len(2),
            Self::DeleteRange(response) => response.field_len(3),
            Self::Txn(response) => response.field_len(4),
        }
    }

    fn encode(&self, output: &mut Vec<u8>) {
        match self {
            Self::Range(response) => response.encode_field(1, output),
            Self::Put(response) => response.encode_field(2, output),
            Self::DeleteRange(response) => response.encode_field(3, output),
            Self::Txn(response) => response.encode_field(4, output),
        }
    }

    fn merge_field(
        &mut self,
        number: u32,
        wire_type: WireType,
        input: &mut &[u8],
        limits: &mut Limits,
    ) -> Result<(), DecodeError> {
        *self = match number {
            1 => Self::Range(read(wire_type, input, limits)?),
            2 => Self::Put(read(wire_type, input, limits)?),
            3 => Self::DeleteRange(read(wire_type, input, limits)?),
            4 => Self::Txn(read(wire_type, input, limits)?),
            _ => return skip_field(number, wire_type, input),
        };
        Ok(())
    }
}

fn read<M: Message>(
    wire_type: WireType,
    input: &mut &[u8],
    limits: &mut Limits,
) -> Result<M, DecodeError> {
    let mut message = M::default();
    message.merge(wire_type, input, limits)?;
    Ok(message)
}
