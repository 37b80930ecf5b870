//! The `[broker.sqs]` settings.

use serde::{Deserialize, Serialize};

/// The `[broker.sqs]` settings of the SQS-compatible API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SqsSettings {
    /// The account id in queue URLs and ARNs: 12 digits.
    pub account: String,
    /// The region in ARNs if a request has no signature that names one.
    pub region: String,
    /// Minimum interval between two `PurgeQueue` calls on a queue. 0 disables the limit; AWS uses
    /// 60.
    pub purge_pause_seconds: u64,
}

impl Default for SqsSettings {
    fn default() -> Self {
        Self {
            account: "000000000000".to_owned(),
            region: "us-east-1".to_owned(),
            purge_pause_seconds: 0,
        }
    }
}

impl SqsSettings {
    /// Checks the ranges of the values. The error names the key.
    pub fn validate(&self) -> Result<(), String> {
        if self.account.len() != 12 || !self.account.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err("broker.sqs.account must be a quoted string of 12 digits".to_owned());
        }
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        if !(1..=32).contains(&self.region.len()) || !self.region.bytes().all(is_allowed) {
            return Err("broker.sqs.region must be 1 to 32 letters, digits or hyphens".to_owned());
        }
        Ok(())
    }
}
