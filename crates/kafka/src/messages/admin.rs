//! The messages that create topics and change their settings.

use super::Request;
use crate::Error;
use crate::wire::{DecodeError, Decoded, Reader, Writer};

/// A topic to create, or the new partition count of an existing one.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct NewTopic {
    pub name: String,
    /// `None` selects the default, as it does for `replicas`.
    pub partitions: Option<i32>,
    pub replicas: Option<i16>,
    /// The client has chosen the brokers of the replicas.
    pub has_assignment: bool,
    pub settings: Vec<ConfigChange>,
}

/// An object that has settings.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Resource {
    /// [`Self::TOPIC`], [`Self::BROKER`] or another resource type.
    pub kind: i8,
    pub name: String,
}

impl Resource {
    pub const TOPIC: i8 = 2;
    pub const BROKER: i8 = 4;
}

/// A change of the named setting.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ConfigChange {
    /// `None` selects the default.
    Set(String, Option<String>),
    /// Adds elements to a list.
    Append(String, String),
    /// Removes elements from a list.
    Subtract(String, String),
}

/// The value of a setting.
#[derive(Debug)]
pub struct ConfigEntry {
    name: &'static str,
    value: String,
    is_default: bool,
}

impl ConfigEntry {
    #[must_use]
    pub const fn new(name: &'static str, value: String, is_default: bool) -> Self {
        Self { name, value, is_default }
    }

    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }
}

fn read_setting(reader: &mut Reader<'_>) -> Decoded<ConfigChange> {
    Ok(ConfigChange::Set(reader.string()?, reader.nullable_string()?))
}

fn read_resource(reader: &mut Reader<'_>) -> Decoded<Resource> {
    Ok(Resource { kind: reader.i8()?, name: reader.string()? })
}

/// Reads the timeout and `validate_only` at the end of a request.
fn read_is_dry_run(reader: &mut Reader<'_>) -> Decoded<bool> {
    reader.i32().and_then(|_timeout_ms| reader.bool())
}

pub(super) fn read_create_topics(reader: &mut Reader<'_>) -> Decoded<Request> {
    let topics = reader.array(|it| {
        Ok(NewTopic {
            name: it.string()?,
            partitions: Some(it.i32()?).filter(|count| *count != -1),
            replicas: Some(it.i16()?).filter(|count| *count != -1),
            has_assignment: !it
                .array(|it| it.i32().and_then(|_| it.array(Reader::i32)))?
                .is_empty(),
            settings: it.array(read_setting)?,
        })
    })?;
    Ok(Request::CreateTopics { topics, is_dry_run: read_is_dry_run(reader)? })
}

pub(super) fn read_create_partitions(reader: &mut Reader<'_>) -> Decoded<Request> {
    let topics = reader.array(|it| {
        let (name, partitions) = (it.string()?, Some(it.i32()?));
        let has_assignment = !it.array(|it| it.array(Reader::i32))?.is_empty();
        Ok(NewTopic { name, partitions, has_assignment, ..NewTopic::default() })
    })?;
    Ok(Request::CreatePartitions { topics, is_dry_run: read_is_dry_run(reader)? })
}

pub(super) fn read_describe_configs(reader: &mut Reader<'_>) -> Decoded<Request> {
    let read = |it: &mut Reader<'_>| {
        let (resource, names) = (read_resource(it)?, it.nullable_array(Reader::string)?);
        Ok((resource, names.filter(|names| !names.is_empty())))
    };
    reader.array(read).map(Request::DescribeConfigs)
}

pub(super) fn read_alter_configs(reader: &mut Reader<'_>, replaces_all: bool) -> Decoded<Request> {
    let read_change = |it: &mut Reader<'_>| {
        if replaces_all {
            return read_setting(it);
        }
        Ok(match (it.string()?, it.i8()?, it.nullable_string()?) {
            (name, 0, value) => ConfigChange::Set(name, value),
            (name, 1, _) => ConfigChange::Set(name, None),
            (name, 2, value) => ConfigChange::Append(name, value.unwrap_or_default()),
            (name, 3, value) => ConfigChange::Subtract(name, value.unwrap_or_default()),
            _ => return Err(DecodeError::Invalid),
        })
    };
    let changes = reader.array(|it| Ok((read_resource(it)?, it.array(read_change)?)))?;
    Ok(Request::AlterConfigs { changes, replaces_all, is_dry_run: reader.bool()? })
}

pub(super) fn write_configs<'a>(
    out: &'a mut Writer,
    results: &[(Resource, Result<Vec<ConfigEntry>, Error>)],
) -> &'a mut Writer {
    out.throttle(0).array(results, |out, (resource, result)| {
        let is_topic = resource.kind == Resource::TOPIC;
        out.resource(resource, result).array(result.as_deref().unwrap_or_default(), |out, entry| {
            // The sources are the defaults, the topic's settings and the broker's static settings.
            let source = match (entry.is_default, is_topic) {
                (true, _) => 5,
                (false, true) => 1,
                (false, false) => 4,
            };
            out.string(entry.name).string(&entry.value).i8((!is_topic).into()).i8(source);
            // It is not sensitive, and has no synonyms, type or documentation.
            out.i8(0).len(0).since(3, |it| it.i8(0).nullable_string(None))
        })
    })
}

impl Writer {
    pub(super) fn resource<T>(&mut self, it: &Resource, result: &Result<T, Error>) -> &mut Self {
        self.code(result).message(result).i8(it.kind).string(&it.name)
    }
}
