//! SQS error codes.
//!
//! An error has two names, and both must be correct. Clients of the JSON protocol choose an
//! exception by the shape. The query code is the older name, which botocore shows as `Error.Code`.

use std::fmt;

/// Defines [`Code`] so that each variant has the name of its shape.
macro_rules! codes {
    ($($name:ident),* $(,)?) => {
        /// The errors of the SQS-compatible API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Code { $($name),* }

        impl Code {
            #[cfg(test)]
            const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the name of the error's shape.
            pub(crate) const fn shape(self) -> &'static str {
                match self { $(Self::$name => stringify!($name)),* }
            }
        }
    };
}

codes!(
    AccessDenied,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    EmptyBatchRequest,
    InternalFailure,
    InvalidAction,
    InvalidAddress,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidMessageContents,
    InvalidParameterValue,
    MessageNotInflight,
    MissingParameter,
    OverLimit,
    PurgeQueueInProgress,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestThrottled,
    ResourceNotFoundException,
    SerializationException,
    ServiceUnavailable,
    TooManyEntriesInBatchRequest,
    UnsupportedOperation
);

impl Code {
    /// Returns the error's name in the query protocol.
    pub(crate) fn query_code(self) -> String {
        match self {
            Self::QueueDoesNotExist => "AWS.SimpleQueueService.NonExistentQueue".to_owned(),
            Self::QueueNameExists => "QueueAlreadyExists".to_owned(),
            Self::BatchEntryIdsNotDistinct
            | Self::BatchRequestTooLong
            | Self::EmptyBatchRequest
            | Self::InvalidBatchEntryId
            | Self::MessageNotInflight
            | Self::PurgeQueueInProgress
            | Self::TooManyEntriesInBatchRequest
            | Self::UnsupportedOperation => format!("AWS.SimpleQueueService.{}", self.shape()),
            _ => self.shape().to_owned(),
        }
    }

    pub(crate) const fn status(self) -> u16 {
        match self {
            Self::AccessDenied | Self::OverLimit | Self::PurgeQueueInProgress => 403,
            Self::ResourceNotFoundException => 404,
            Self::RequestThrottled => 429,
            Self::InternalFailure => 500,
            Self::ServiceUnavailable => 503,
            _ => 400,
        }
    }

    /// Returns true if the request is at fault, so that a retry would fail too.
    pub(crate) const fn is_sender_fault(self) -> bool {
        !matches!(self, Self::InternalFailure | Self::ServiceUnavailable | Self::RequestThrottled)
    }
}

/// An SQS error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) code: Code,
    pub(crate) message: String,
    /// Overrides the HTTP status of `code`.
    pub(crate) status: Option<u16>,
}

impl Fault {
    pub(crate) fn new(code: Code, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string(), status: None }
    }

    /// An invalid parameter value, worded as AWS does.
    pub(crate) fn value(parameter: &str, value: impl fmt::Display, reason: &str) -> Self {
        let value: String = value.to_string().chars().take(200).collect();
        let message =
            format!("Value {value} for parameter {parameter} is invalid. Reason: {reason}");
        Self::new(Code::InvalidParameterValue, message)
    }

    /// A missing parameter.
    pub(crate) fn missing(parameter: &str) -> Self {
        let message = format!("The request must contain the parameter {parameter}.");
        Self::new(Code::MissingParameter, message)
    }

    /// An invalid value of a queue attribute.
    pub(crate) fn attribute(name: &str, reason: &str) -> Self {
        let message = format!("Invalid value for the parameter {name}. Reason: {reason}");
        Self::new(Code::InvalidAttributeValue, message)
    }

    pub(crate) fn status(&self) -> u16 {
        self.status.unwrap_or(self.code.status())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_codes_and_statuses_match_aws() {
        let code = |code: Code| (code.query_code(), code.status());
        let own = |name: &str, status| (name.to_owned(), status);
        let nonexistent = own("AWS.SimpleQueueService.NonExistentQueue", 400);
        assert_eq!(code(Code::QueueDoesNotExist), nonexistent);
        assert_eq!(code(Code::QueueNameExists), own("QueueAlreadyExists", 400));
        let purge = own("AWS.SimpleQueueService.PurgeQueueInProgress", 403);
        assert_eq!(code(Code::PurgeQueueInProgress), purge);
        let batch = own("AWS.SimpleQueueService.TooManyEntriesInBatchRequest", 400);
        assert_eq!(code(Code::TooManyEntriesInBatchRequest), batch);
        assert_eq!(code(Code::OverLimit), own("OverLimit", 403));
        assert_eq!(code(Code::ResourceNotFoundException), own("ResourceNotFoundException", 404));
        assert_eq!(code(Code::ReceiptHandleIsInvalid), own("ReceiptHandleIsInvalid", 400));
        assert_eq!(code(Code::RequestThrottled), own("RequestThrottled", 429));
    }

    /// A semicolon separates the two parts of the `x-amzn-query-error` header.
    #[test]
    fn every_code_is_valid_in_header() {
        for code in Code::ALL {
            let text = code.query_code();
            assert!(
                text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.'),
                "{text}"
            );
            assert!(
                text.ends_with(code.shape()) || !code.is_sender_fault() || text != code.shape()
            );
            assert!(code.is_sender_fault() || matches!(code.status(), 429 | 500 | 503), "{text}");
        }
    }
}
