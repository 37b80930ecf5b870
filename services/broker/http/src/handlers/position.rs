//! Parses read positions: `earliest`, `latest`, an offset, a time or a cursor.

use api::problem::Code;
use broker_core::directory::TopicHandle;
use broker_core::topics::incarnation::Incarnation;
use broker_core::topics::read::{ClientPosition, PartitionPosition, ReadPosition};
use chassis::problem::Problem;
use messaging::config::Start;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Parses `earliest`, `latest`, an offset or an RFC 3339 time.
pub(super) fn start(text: &str) -> Result<Start, Problem> {
    match text {
        "earliest" => return Ok(Start::Earliest),
        "latest" => return Ok(Start::Latest),
        _ => (),
    }
    if let Ok(offset) = text.parse() {
        return Ok(Start::Offset(offset));
    }
    // The `+` of a UTC offset arrives as a space if the client did not percent-encode it.
    if let Ok(time) = OffsetDateTime::parse(&text.replace(' ', "+"), &Rfc3339) {
        let ms = time.unix_timestamp_nanos() / 1_000_000;
        return Ok(Start::Time(u64::try_from(ms).unwrap_or(0)));
    }
    let shown: String = text.chars().take(40).collect();
    let detail = format!(
        "invalid position `{shown}`: use earliest, latest, an offset such as 42, or a time such as \
         2026-01-31T12:00:00Z"
    );
    Err(Problem::new(Code::InvalidRequest, detail))
}

/// Parses the position of a read: a [`start`] position or a cursor, `partition:offset,…`.
pub(super) fn of_read(text: &str) -> Result<ClientPosition, Problem> {
    let (incarnation, rest) = Incarnation::split(text);
    let pair = |part: &str| {
        let (partition, position) = part.split_once(':')?;
        Some((partition.parse::<u32>().ok()?, PartitionPosition::parse(position)?))
    };
    let Some(positions) = rest.split(',').map(pair).collect::<Option<Vec<_>>>() else {
        return Ok(start(text)?.into());
    };
    let mut partitions = std::collections::BTreeSet::new();
    for (partition, _position) in &positions {
        if !partitions.insert(*partition) {
            let detail = "the position lists a partition twice; give one offset per partition";
            return Err(Problem::new(Code::InvalidRequest, detail));
        }
    }
    Ok(ClientPosition::of_cursor(incarnation, positions))
}

/// Parses the position of a seek, a purge or a reset. Operators write these lists of offsets themselves,
/// so a list without an incarnation refers to the current topic.
pub(super) fn in_topic(text: &str, topic: &TopicHandle) -> Result<ReadPosition, Problem> {
    let parsed = of_read(text)?;
    let has_incarnation = parsed.issuer.is_some_and(|issuer| !issuer.is_empty());
    if has_incarnation && parsed.is_stale_for(topic) {
        let detail = format!(
            "the cursor is from a deleted topic; read topic `{}` again to get a current one",
            topic.name
        );
        return Err(Problem::new(Code::RangeNotSatisfiable, detail));
    }
    if let Some(partition) = parsed.unresolved.keys().next() {
        let detail = format!(
            "the event ID has no offset for partition {partition}, which was down; use a later one"
        );
        return Err(Problem::new(Code::InvalidRequest, detail));
    }
    Ok(parsed.position)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(text: &str) -> Result<ReadPosition, Problem> {
        of_read(text).map(|parsed| parsed.position)
    }

    #[test]
    fn every_position_form_is_parsed() {
        assert_eq!(from("earliest").unwrap(), ReadPosition::Start(Start::Earliest));
        assert_eq!(from("42").unwrap(), ReadPosition::Start(Start::Offset(42)));
        assert_eq!(from("0:7,3:0").unwrap(), ReadPosition::Offsets(vec![(0, 7), (3, 0)]));
        let noon = Start::Time(1_769_860_800_000);
        assert_eq!(from("2026-01-31T12:00:00Z").unwrap(), ReadPosition::Start(noon));
        assert_eq!(from("2026-01-31T13:00:00 01:00").unwrap(), ReadPosition::Start(noon));
        assert_eq!(from("1960-01-01T00:00:00Z").unwrap(), ReadPosition::Start(Start::Time(0)));
    }

    #[test]
    fn invalid_position_is_rejected() {
        for wrong in ["", "yesterday", "-1", "1:2,", "1:2,1:3", "1.5", "99999999999999999999"] {
            assert!(from(wrong).is_err(), "{wrong}");
        }
    }
}
