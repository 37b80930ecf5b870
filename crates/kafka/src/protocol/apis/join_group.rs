//! `JoinGroup` adds a member to the next generation of a classic group.

use bytes::Bytes;

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct JoinGroupRequest {
        group_id: String,
        session_timeout_ms: i32,
        rebalance_timeout_ms: i32 { versions: 1.., default: -1 },
        /// Empty for a new member.
        member_id: String,
        group_instance_id: Option<String> { versions: 5.. },
        protocol_type: String,
        /// The assignment strategies of the member, by preference.
        protocols: Vec<JoinGroupRequestProtocol>,
        reason: Option<String> { versions: 8.. },
    }

    pub struct JoinGroupRequestProtocol {
        name: String,
        metadata: Bytes,
    }

    pub struct JoinGroupResponse {
        throttle_time_ms: i32 { versions: 2.. },
        error_code: ResponseCode,
        generation_id: i32 { versions: 0.., default: -1 },
        protocol_type: Option<String> { versions: 7.. },
        protocol_name: Option<String> { versions: 0.., nullable: 7.. },
        leader: String,
        skip_assignment: bool { versions: 9.. },
        member_id: String,
        /// Empty unless the receiver is the leader.
        members: Vec<JoinGroupResponseMember>,
    }

    pub struct JoinGroupResponseMember {
        member_id: String,
        group_instance_id: Option<String> { versions: 5.. },
        metadata: Bytes,
    }
}
