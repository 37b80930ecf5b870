//! `Metadata` lists the brokers, and the partitions of topics with their leaders.

use crate::codec::{ResponseCode, Uuid, structs};

structs! {
    pub struct MetadataRequest {
        /// Null requests all topics, and so does an empty array in version 0.
        topics: Option<Vec<MetadataRequestTopic>> { versions: 0.., nullable: 1.. },
        allow_auto_topic_creation: bool { versions: 4.., default: true },
        include_cluster_authorized_operations: bool { versions: 8..=10, omittable: true },
        include_topic_authorized_operations: bool { versions: 8.., omittable: true },
    }

    pub struct MetadataRequestTopic {
        topic_id: Uuid { versions: 10.. },
        name: Option<String> { versions: 0.., nullable: 10.. },
    }

    pub struct MetadataResponse {
        throttle_time_ms: i32 { versions: 3.. },
        brokers: Vec<MetadataResponseBroker>,
        cluster_id: Option<String> { versions: 2.. },
        /// The broker to which clients send administrative requests.
        controller_id: i32 { versions: 1.., default: -1 },
        topics: Vec<MetadataResponseTopic>,
        cluster_authorized_operations: i32 { versions: 8..=10, default: i32::MIN },
        error_code: ResponseCode { versions: 13.. },
    }

    pub struct MetadataResponseBroker {
        node_id: i32,
        host: String,
        port: i32,
        rack: Option<String> { versions: 1.. },
    }

    pub struct MetadataResponseTopic {
        error_code: ResponseCode,
        name: Option<String> { versions: 0.., nullable: 12.. },
        topic_id: Uuid { versions: 10.. },
        is_internal: bool { versions: 1.. },
        partitions: Vec<MetadataResponsePartition>,
        topic_authorized_operations: i32 { versions: 8.., default: i32::MIN },
    }

    pub struct MetadataResponsePartition {
        error_code: ResponseCode,
        partition_index: i32,
        /// -1 while the partition has no leader.
        leader_id: i32,
        leader_epoch: i32 { versions: 7.., default: -1 },
        replica_nodes: Vec<i32>,
        /// The in-sync replicas.
        isr_nodes: Vec<i32>,
        offline_replicas: Vec<i32> { versions: 5.. },
    }
}
