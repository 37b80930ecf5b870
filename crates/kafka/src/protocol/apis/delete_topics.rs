//! `DeleteTopics` deletes topics.

use crate::codec::{ResponseCode, Uuid, structs};

structs! {
    pub struct DeleteTopicsRequest {
        topics: Vec<DeleteTopicState> { versions: 6.. },
        topic_names: Vec<String> { versions: 0..=5 },
        timeout_ms: i32 { versions: 0.., omittable: true },
    }

    pub struct DeleteTopicState {
        name: Option<String>,
        topic_id: Uuid,
    }

    pub struct DeleteTopicsResponse {
        throttle_time_ms: i32 { versions: 1.. },
        responses: Vec<DeletableTopicResult>,
    }

    pub struct DeletableTopicResult {
        name: Option<String> { versions: 0.., nullable: 6.. },
        topic_id: Uuid { versions: 6.. },
        error_code: ResponseCode,
        error_message: Option<String> { versions: 5.. },
    }
}
