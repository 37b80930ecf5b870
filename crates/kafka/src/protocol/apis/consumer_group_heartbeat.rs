//! `ConsumerGroupHeartbeat` joins, stays in or leaves a group of the protocol of KIP-848.

use crate::codec::{ResponseCode, Uuid, structs};

structs! {
    pub struct ConsumerGroupHeartbeatRequest {
        group_id: String,
        member_id: String,
        /// 0 joins, -1 leaves, and -2 pauses a static member.
        member_epoch: i32,
        instance_id: Option<String>,
        rack_id: Option<String>,
        rebalance_timeout_ms: i32 { versions: 0.., default: -1 },
        subscribed_topic_names: Option<Vec<String>>,
        subscribed_topic_regex: Option<String> { versions: 1.. },
        server_assignor: Option<String>,
        topic_partitions: Option<Vec<TopicPartitions>>,
    }

    pub struct TopicPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    pub struct ConsumerGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode,
        error_message: Option<String>,
        member_id: Option<String>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<Assignment>,
    }

    pub struct Assignment {
        topic_partitions: Vec<TopicPartitions>,
    }
}
