//! Buffers the response of a service for a method call or a dashboard page, within the memory budget.

use api::problem::Code;
use bytes::BytesMut;
use chassis::budget;
use chassis::problem::Problem;
use http::{Method, Response};
use http_body_util::BodyExt as _;

use super::{Fetched, MAX_RESPONSE_BYTES};
use crate::message::body::BoxBody;

/// The most that one request, such as a batch of calls, may buffer from all services together.
const MAX_TOTAL_BYTES: u64 = 32 * 1024 * 1024;

/// The effect of the request whose response is buffered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    /// It may have been applied, so no failure may be reported as "not applied".
    Write,
}

impl Access {
    pub(super) fn of(method: &Method) -> Self {
        if method.is_safe() { Self::Read } else { Self::Write }
    }
}

/// Fails if the current request has already buffered so much that no further call may start.
pub(super) fn check_total() -> Result<(), Problem> {
    if budget::reserved() <= MAX_TOTAL_BYTES {
        return Ok(());
    }
    let detail = format!(
        "the responses for this request exceed {MAX_TOTAL_BYTES} bytes in total, so this call had \
         no effect; send it in a separate request"
    );
    Err(Problem::new(Code::TooLarge, detail).with("max_bytes", MAX_TOTAL_BYTES))
}

/// Reserves `bytes` more for the result of a call.
pub(super) fn reserve(bytes: usize, access: Access) -> Result<(), Problem> {
    match access {
        Access::Read => check_total().and_then(|()| budget::reserve(bytes as u64)),
        // Concurrent writes were started within the limit, so they get some slack.
        Access::Write if budget::reserved() > 2 * MAX_TOTAL_BYTES => {
            let detail = "the call may have been applied, but its response was discarded because \
                 the responses for this request are too large; send smaller batches";
            Err(Problem::new(Code::Indeterminate, detail))
        }
        Access::Write => budget::reserve_for_write(bytes as u64),
    }
}

/// Reads a response of at most [`MAX_RESPONSE_BYTES`] to its end.
pub(super) async fn buffer_response(
    service: &str,
    response: Response<BoxBody>,
    access: Access,
) -> Fetched {
    let (head, mut body) = response.into_parts();
    let mut buffered = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            let detail =
                format!("the response from `{service}` was truncated: {error}; retry the call");
            Problem::new(Code::BadGateway, detail)
        })?;
        let Ok(data) = frame.into_data() else { continue };
        if buffered.len() + data.len() > MAX_RESPONSE_BYTES {
            let detail = format!(
                "the response from `{service}` exceeds {MAX_RESPONSE_BYTES} bytes; request less data, \
                 or call the service through a route"
            );
            return Err(
                Problem::new(Code::BadGateway, detail).with("max_bytes", MAX_RESPONSE_BYTES)
            );
        }
        reserve(data.len(), access)?;
        buffered.extend_from_slice(&data);
    }
    Ok((head, buffered.freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::body::full;

    #[tokio::test]
    async fn largest_amqp_message_fits_in_base64_and_larger_response_is_rejected() {
        let buffer =
            |len| buffer_response("broker", Response::new(full(vec![b'A'; len])), Access::Read);
        let message_len = (10 << 20) / 3 * 4 + (256 << 10);
        assert_eq!(buffer(message_len).await.unwrap().1.len(), message_len);
        assert_eq!(buffer(MAX_RESPONSE_BYTES + 1).await.unwrap_err().code(), Code::BadGateway);
    }

    #[tokio::test]
    async fn responses_beyond_total_fail_reads_first_and_leave_writes_indeterminate() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = crate::Config::default();
        config.base.data_dir = dir.path().to_owned();
        let start = async |_| Ok(chassis::testing::without_routes());
        let gateway = Box::pin(chassis::testing::start(config, start)).await;
        let failure = async |access| {
            let buffered = buffer_response("service", Response::new(full("x")), access).await;
            buffered.err().map(|problem| problem.code())
        };
        let batch = async {
            budget::reserve(MAX_TOTAL_BYTES).unwrap();
            assert_eq!(failure(Access::Read).await, None);
            assert_eq!(check_total().unwrap_err().code(), Code::TooLarge);
            assert_eq!(failure(Access::Read).await, Some(Code::TooLarge));
            assert_eq!(failure(Access::Write).await, None);
            budget::reserve(MAX_TOTAL_BYTES).unwrap();
            assert_eq!(failure(Access::Write).await, Some(Code::Indeterminate));
        };
        gateway.context.budget().scope(batch).await;
        assert_eq!(gateway.context.budget().used(), 0);
    }
}
