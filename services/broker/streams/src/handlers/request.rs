//! Parses the path, headers and query of Durable Streams requests.

use broker_core::streams::Start;
use http::{HeaderMap, HeaderName, StatusCode, header};
use messaging::partition::{MAX_PRODUCER_NUMBER, Producer};
use messaging::stream::{InvalidPath, Lifetime, MAX_TEXT, StreamPath};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::failure::{self, Failure};
use super::{CLOSED, EXPIRES_AT, PRODUCER_EPOCH, PRODUCER_ID, PRODUCER_SEQ, TTL};

/// The prefix of the fork headers.
const FORK: &str = "stream-fork";

/// Parses the stream path.
pub(super) fn path(text: &str) -> Result<StreamPath, Failure> {
    text.parse().map_err(|error| match error {
        InvalidPath::Reserved => {
            let message = "subscriptions (paths under `__ds`) are not supported; use \
                live=long-poll, live=sse or the subscriptions of /v1/topics";
            Failure::new(StatusCode::NOT_IMPLEMENTED, failure::NOT_IMPLEMENTED, message)
        }
        InvalidPath::Length | InvalidPath::Segment | InvalidPath::Control => invalid(error),
    })
}

/// Rejects a fork request. Only headers mark it, so ignoring them would create an empty stream.
pub(super) fn reject_fork(headers: &HeaderMap) -> Result<(), Failure> {
    if headers.keys().any(|name| name.as_str().starts_with(FORK)) {
        let message = "forks are not supported; create a new stream and append the data to it";
        return Err(Failure::new(StatusCode::NOT_IMPLEMENTED, failure::NOT_IMPLEMENTED, message));
    }
    Ok(())
}

/// Returns a header's value. Fails if it is repeated, too long or not printable ASCII.
pub(super) fn value<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Result<Option<&'a str>, Failure> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(invalid(format!("the {name} header occurs more than once")));
    }
    let value = value.to_str().map_err(|_| invalid(format!("{name} must be printable ASCII")))?;
    if value.len() > MAX_TEXT {
        return Err(invalid(format!("{name} must be at most {MAX_TEXT} bytes long")));
    }
    Ok(Some(value))
}

pub(super) fn content_type(headers: &HeaderMap) -> Result<Option<String>, Failure> {
    let value = value(headers, &header::CONTENT_TYPE)?.map(str::trim);
    Ok(value.filter(|value| !value.is_empty()).map(str::to_owned))
}

/// Returns true for `Stream-Closed: true`. Any other value is ignored.
pub(super) fn closes(headers: &HeaderMap) -> bool {
    headers.get(CLOSED).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

pub(super) fn lifetime(headers: &HeaderMap) -> Result<Lifetime, Failure> {
    match (value(headers, &TTL)?, value(headers, &EXPIRES_AT)?) {
        (None, None) => Ok(Lifetime::Unbounded),
        (Some(_), Some(_)) => Err(invalid(format!("send {TTL} or {EXPIRES_AT}, not both"))),
        (Some(ttl), None) => {
            let seconds = parse_digits(ttl).filter(|_| ttl == "0" || !ttl.starts_with('0'));
            let error = || {
                invalid(format!(
                    "{TTL} must be a number of seconds without a sign, decimal point or leading \
                     zeros"
                ))
            };
            seconds.map(Lifetime::Idle).ok_or_else(error)
        }
        (None, Some(text)) => {
            let expiry = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| {
                invalid(format!(
                    "{EXPIRES_AT} must be an RFC 3339 timestamp such as 2030-01-31T12:00:00Z"
                ))
            })?;
            let ms = expiry.unix_timestamp_nanos() / 1_000_000;
            Ok(Lifetime::Until(u64::try_from(ms).unwrap_or(0)))
        }
    }
}

/// Parses the headers of an idempotent producer, if present.
pub(super) fn producer(headers: &HeaderMap) -> Result<Option<Producer>, Failure> {
    let id = value(headers, &PRODUCER_ID)?;
    let epoch = value(headers, &PRODUCER_EPOCH)?;
    let seq = value(headers, &PRODUCER_SEQ)?;
    let (id, epoch, seq) = match (id, epoch, seq) {
        (None, None, None) => return Ok(None),
        (Some(id), Some(epoch), Some(seq)) if !id.is_empty() => (id, epoch, seq),
        _ => {
            let all = format!("{PRODUCER_ID}, {PRODUCER_EPOCH} and {PRODUCER_SEQ}");
            return Err(invalid(format!(
                "send all of {all} with non-empty values, or none of them"
            )));
        }
    };
    let number = |name: HeaderName, text: &str| {
        let number = parse_digits(text).filter(|number| *number <= MAX_PRODUCER_NUMBER);
        number.ok_or_else(|| {
            invalid(format!("{name} must be an integer from 0 to {MAX_PRODUCER_NUMBER}"))
        })
    };
    let epoch = number(PRODUCER_EPOCH, epoch)?;
    let seq = number(PRODUCER_SEQ, seq)?;
    Ok(Some(Producer { id: id.to_owned(), epoch, seq }))
}

/// Parses a number that has only digits.
fn parse_digits(text: &str) -> Option<u64> {
    // `parse` alone would also accept a sign.
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}

/// The `live` mode of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    CatchUp,
    LongPoll,
    Events,
}

/// The query of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReadOptions {
    pub(super) start: Start,
    pub(super) mode: Mode,
    pub(super) cursor: Option<u64>,
}

/// Parses the query of a read. Unknown parameters are ignored.
pub(super) fn read_options(parameters: &[(String, String)]) -> Result<ReadOptions, Failure> {
    let once = |name: &str| {
        let mut values = parameters.iter().filter(|(key, _)| key == name);
        match (values.next(), values.next()) {
            (_, Some(_)) => Err(invalid(format!("the `{name}` parameter occurs more than once"))),
            (value, None) => Ok(value.map(|(_, value)| value.as_str())),
        }
    };
    let mode = match once("live")? {
        None => Mode::CatchUp,
        Some("long-poll") => Mode::LongPoll,
        Some("sse") => Mode::Events,
        Some(_) => return Err(invalid("`live` must be long-poll or sse")),
    };
    let start = match once("offset")? {
        None if mode != Mode::CatchUp => {
            return Err(invalid(
                "a live read requires `offset`: -1, now or an offset of the stream",
            ));
        }
        None | Some("-1") => Start::Beginning,
        Some("now") => Start::Tail,
        Some(offset) => {
            let position = offset.parse();
            let failure =
                |error| Failure::new(StatusCode::BAD_REQUEST, failure::INVALID_OFFSET, error);
            Start::At(position.map_err(failure)?)
        }
    };
    // An invalid cursor is harmless, and is ignored.
    let cursor = once("cursor")?.and_then(parse_digits);
    Ok(ReadOptions { start, mode, cursor })
}

pub(super) fn invalid(message: impl std::fmt::Display) -> Failure {
    Failure::new(StatusCode::BAD_REQUEST, failure::INVALID_REQUEST, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn lifetime_headers_are_parsed_strictly() {
        let ttl = |text| lifetime(&headers(&[("stream-ttl", text)])).ok();
        assert_eq!(ttl("0"), Some(Lifetime::Idle(0)));
        assert_eq!(ttl("3600"), Some(Lifetime::Idle(3_600)));
        for bad in ["", "-1", "+1", "01", "1.5", "1e3", "abc", "99999999999999999999"] {
            assert_eq!(ttl(bad), None, "{bad}");
        }
        let at = |text| lifetime(&headers(&[("stream-expires-at", text)])).ok();
        assert_eq!(at("1970-01-01T00:00:01Z"), Some(Lifetime::Until(1_000)));
        assert_eq!(at("1970-01-01T01:00:00.5+01:00"), Some(Lifetime::Until(500)));
        assert_eq!(at("1969-01-01T00:00:00Z"), Some(Lifetime::Until(0)));
        assert_eq!(at("tomorrow"), None);
        let both = [("stream-ttl", "1"), ("stream-expires-at", "2030-01-01T00:00:00Z")];
        assert!(lifetime(&headers(&both)).is_err());
    }

    #[test]
    fn producer_headers_are_all_or_none() {
        let one = [("producer-id", "p"), ("producer-epoch", "1"), ("producer-seq", "0")];
        assert!(producer(&headers(&one)).unwrap().is_some());
        assert!(producer(&headers(&[])).unwrap().is_none());
        for omitted in 0..3 {
            let mut some = one.to_vec();
            some.remove(omitted);
            assert!(producer(&headers(&some)).is_err());
        }
        for bad in ["", "-1", "1.0", "x", "9007199254740992"] {
            assert!(producer(&headers(&[one[0], one[1], ("producer-seq", bad)])).is_err(), "{bad}");
        }
    }

    #[test]
    fn read_query_selects_start_and_mode() {
        let read = |pairs: &[(&str, &str)]| {
            let pairs = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
            read_options(&pairs.collect::<Vec<_>>())
                .ok()
                .map(|options| (options.start, options.mode, options.cursor))
        };
        let start = Start::Beginning;
        let mode = Mode::CatchUp;
        assert_eq!(read(&[]), Some((start, mode, None)));
        assert_eq!(read(&[("offset", "-1"), ("x", "y"), ("x", "z")]), Some((start, mode, None)));
        let live = [("offset", "now"), ("live", "sse"), ("cursor", "7")];
        assert_eq!(read(&live), Some((Start::Tail, Mode::Events, Some(7))));
        for bad in ["", "0", "NOW", "a,b", "..", "0000000000000000_000000000000000"] {
            assert_eq!(read(&[("offset", bad)]), None, "{bad}");
        }
        assert_eq!(read(&[("offset", "-1"), ("offset", "-1")]), None);
        assert_eq!(read(&[("live", "long-poll")]), None);
        assert_eq!(read(&[("offset", "-1"), ("live", "ws")]), None);
    }
}
