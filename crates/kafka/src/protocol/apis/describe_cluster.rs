//! `DescribeCluster` returns the cluster's ID and its brokers.

use crate::codec::{ResponseCode, structs};

/// The kinds of nodes that a request can list.
pub mod endpoint_type {
    pub const BROKER: i8 = 1;
    pub const CONTROLLER: i8 = 2;
}

structs! {
    pub struct DescribeClusterRequest {
        include_cluster_authorized_operations: bool,
        /// One of [`endpoint_type`].
        endpoint_type: i8 { versions: 1.., default: 1 },
        include_fenced_brokers: bool { versions: 2.. },
    }

    pub struct DescribeClusterResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode,
        error_message: Option<String>,
        endpoint_type: i8 { versions: 1.., default: 1 },
        cluster_id: String,
        controller_id: i32 { versions: 0.., default: -1 },
        brokers: Vec<DescribeClusterBroker>,
        cluster_authorized_operations: i32 { versions: 0.., default: i32::MIN },
    }

    pub struct DescribeClusterBroker {
        broker_id: i32,
        host: String,
        port: i32,
        rack: Option<String>,
        is_fenced: bool { versions: 2.. },
    }
}
