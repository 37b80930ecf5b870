//! Constraints on the context attributes of a CloudEvent (CloudEvents 1.0.2, "Context Attributes").

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::VERSION;

/// The attributes that the specification defines. All of them are strings in JSON.
pub const CORE: [&str; 8] =
    ["specversion", "id", "source", "type", "datacontenttype", "dataschema", "subject", "time"];

/// A violated constraint.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAttribute {
    #[error("use only lowercase letters and digits in its name")]
    Name,
    #[error("the name is reserved for the event's payload")]
    Reserved,
    #[error("it must not contain control characters or Unicode noncharacters")]
    Character,
    #[error("it must not be empty")]
    Empty,
    #[error("the version is not supported; use `{VERSION}`")]
    Version,
    #[error("it must be an RFC 3339 timestamp such as 2026-01-31T12:00:00Z")]
    Time,
    #[error("it must be an absolute URI such as https://example.com/schema")]
    Uri,
    #[error("it must be a media type such as application/json")]
    MediaType,
}

/// Validates the name and the value of one attribute.
pub fn validate(name: &str, value: &str) -> Result<(), InvalidAttribute> {
    if name.is_empty()
        || !name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    {
        return Err(InvalidAttribute::Name);
    }
    Err(match name {
        "data" => InvalidAttribute::Reserved,
        _ if value
            .chars()
            .any(|character| character.is_control() || is_noncharacter(character)) =>
        {
            InvalidAttribute::Character
        }
        _ if value.is_empty() && CORE.contains(&name) => InvalidAttribute::Empty,
        "specversion" if value != VERSION => InvalidAttribute::Version,
        "time" if OffsetDateTime::parse(value, &Rfc3339).is_err() => InvalidAttribute::Time,
        "dataschema" if client::Url::parse(value).is_err() => InvalidAttribute::Uri,
        "datacontenttype" if !is_media_type(value) => InvalidAttribute::MediaType,
        _ => return Ok(()),
    })
}

fn is_noncharacter(c: char) -> bool {
    matches!(c, '\u{fdd0}'..='\u{fdef}') || u32::from(c) & 0xfffe == 0xfffe
}

fn is_media_type(value: &str) -> bool {
    let is_token = |text: &str| http::HeaderName::from_bytes(text.as_bytes()).is_ok();
    let parts = super::essence(value).split_once('/');
    parts.is_some_and(|(kind, subtype)| is_token(kind) && is_token(subtype))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attribute_that_violates_specification_is_rejected() {
        for (name, value, error) in [
            ("Kind", "x", InvalidAttribute::Name),
            ("data_base64", "x", InvalidAttribute::Name),
            ("data", "x", InvalidAttribute::Reserved),
            ("id", "a\nb", InvalidAttribute::Character),
            ("kind", "\u{85}", InvalidAttribute::Character),
            ("kind", "\u{1ffff}", InvalidAttribute::Character),
            ("subject", "", InvalidAttribute::Empty),
            ("specversion", "0.3", InvalidAttribute::Version),
            ("time", "2026-01-31", InvalidAttribute::Time),
            ("dataschema", "/schema", InvalidAttribute::Uri),
            ("datacontenttype", "json", InvalidAttribute::MediaType),
        ] {
            assert_eq!(validate(name, value), Err(error), "{name}");
        }
    }

    #[test]
    fn valid_attribute_is_accepted() {
        for (name, value) in [
            ("kind", ""),
            ("subject", "Euro € 😀"),
            ("time", "2026-01-31t12:00:00.5+01:00"),
            ("dataschema", "urn:example:order"),
            ("datacontenttype", "Application/vnd.a+JSON; charset=utf-8"),
        ] {
            assert_eq!(validate(name, value), Ok(()), "{name}");
        }
    }
}
