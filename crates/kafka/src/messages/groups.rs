//! The messages of consumer groups.

use super::cluster::NO_OPERATIONS;
use super::{Request, Results, Topics};
use crate::group::{
    Committed, Description, GroupReply, GroupRequest, Join, Joined, MemberRef, Outcome,
};
use crate::wire::{Decoded, Reader, Writer};
use crate::{Error, ErrorCode};

const JOIN_GROUP: i16 = 11;
const LEAVE_GROUP: i16 = 13;
const SYNC_GROUP: i16 = 14;

fn read_instance_id(reader: &mut Reader<'_>, since: i16) -> Decoded<Option<String>> {
    Ok(reader.since(since, Reader::nullable_string)?.flatten().filter(|id| !id.is_empty()))
}

fn read_member(reader: &mut Reader<'_>, instance_since: i16) -> Decoded<MemberRef> {
    let (generation, id) = (reader.i32()?, reader.string()?);
    Ok(MemberRef { generation, id, instance_id: read_instance_id(reader, instance_since)? })
}

fn read_named_bytes(reader: &mut Reader<'_>) -> Decoded<Vec<(String, bytes::Bytes)>> {
    reader.array(|it| Ok((it.string()?, it.bytes()?)))
}

pub(super) fn read_join(reader: &mut Reader<'_>, client_id: &str) -> Decoded<GroupRequest> {
    let session_timeout_ms = reader.i32()?;
    Ok(GroupRequest::Join(Box::new(Join {
        session_timeout_ms,
        rebalance_timeout_ms: reader.since(1, Reader::i32)?.unwrap_or(session_timeout_ms),
        member_id: reader.string()?,
        instance_id: read_instance_id(reader, 5)?,
        protocol_type: reader.string()?,
        protocols: read_named_bytes(reader)?,
        can_repeat_with_id: reader.version >= 4,
        client_id: client_id.to_owned(),
        client_host: String::new(),
    })))
}

pub(super) fn read_sync(reader: &mut Reader<'_>) -> Decoded<GroupRequest> {
    Ok(GroupRequest::Sync(read_member(reader, 3)?, read_named_bytes(reader)?))
}

pub(super) fn read_heartbeat(reader: &mut Reader<'_>) -> Decoded<GroupRequest> {
    read_member(reader, 3).map(GroupRequest::Heartbeat)
}

pub(super) fn read_leave(reader: &mut Reader<'_>) -> Decoded<GroupRequest> {
    let read = |it: &mut Reader<'_>| {
        Ok(MemberRef { generation: -1, id: it.string()?, instance_id: read_instance_id(it, 3)? })
    };
    Ok(GroupRequest::Leave(if reader.version >= 3 {
        reader.array(read)?
    } else {
        vec![read(reader)?]
    }))
}

fn error_code(outcome: Option<ErrorCode>) -> i16 {
    outcome.map_or(0, |code| code as i16)
}

/// Writes the response to the membership request with this API key.
pub(super) fn write_membership<'a>(
    out: &'a mut Writer,
    key: i16,
    outcome: &Outcome,
) -> &'a mut Writer {
    let code = error_code(outcome.as_ref().err().copied());
    out.throttle(if key == JOIN_GROUP { 2 } else { 1 });
    match (key, outcome) {
        (_, Ok(GroupReply::Joined(joined))) => write_joined(out.i16(0), joined),
        (_, Ok(GroupReply::MemberIdRequired(id))) => {
            let joined = Joined { generation: -1, member_id: id.clone(), ..Joined::default() };
            write_joined(out.i16(ErrorCode::MemberIdRequired as i16), &joined)
        }
        (JOIN_GROUP, _) => {
            write_joined(out.i16(code), &Joined { generation: -1, ..Joined::default() })
        }
        (_, Ok(GroupReply::Assigned(assignment))) => out.i16(0).bytes(assignment),
        (SYNC_GROUP, _) => out.i16(code).bytes(&[]),
        (_, Ok(GroupReply::Left(members))) if out.version >= 3 => {
            out.i16(0).array(members, |out, (member, error)| {
                out.string(&member.id).nullable_string(member.instance_id.as_deref());
                out.i16(error_code(*error))
            })
        }
        (_, Ok(GroupReply::Left(members))) => {
            out.i16(error_code(members.first().and_then(|it| it.1)))
        }
        (LEAVE_GROUP, _) => out.i16(code).since(3, |it| it.len(0)),
        _ => out.i16(code),
    }
}

fn write_joined<'a>(out: &'a mut Writer, joined: &Joined) -> &'a mut Writer {
    out.i32(joined.generation).string(&joined.protocol);
    out.string(&joined.leader).string(&joined.member_id).array(&joined.members, |out, member| {
        out.string(&member.id).since(5, |it| it.nullable_string(member.instance_id.as_deref()));
        out.bytes(&member.metadata)
    })
}

pub(super) fn read_offset_commit(reader: &mut Reader<'_>) -> Decoded<Request> {
    let (group, member) = (reader.string()?, read_member(reader, 7)?);
    if reader.version <= 4 {
        let _retention_ms = reader.i64()?;
    }
    let offsets = reader.topics(|it| {
        let (offset, _epoch) = (it.i64()?, it.since(6, Reader::i32)?);
        Ok(Committed { offset, metadata: it.string()?, ..Committed::default() })
    })?;
    Ok(Request::OffsetCommit { group, member, offsets })
}

pub(super) fn read_offset_fetch(reader: &mut Reader<'_>) -> Decoded<Request> {
    let group = reader.string()?;
    Ok(Request::OffsetFetch { group, partitions: reader.nullable_topics(|_| Ok(()))? })
}

pub(super) fn write_offsets<'a>(
    out: &'a mut Writer,
    result: &Result<(), Error>,
    offsets: &Topics<Result<Option<Committed>, Error>>,
) -> &'a mut Writer {
    out.throttle(3).topics(offsets, |out, result| {
        let committed = result.as_ref().ok().and_then(Option::as_ref);
        out.i64(committed.map_or(-1, |it| it.offset)).since(5, |it| it.i32(-1));
        out.string(committed.map_or("", |it| &it.metadata)).code(result)
    });
    out.since(2, |it| it.code(result))
}

pub(super) fn write_descriptions<'a>(
    out: &'a mut Writer,
    results: &Results<Description>,
) -> &'a mut Writer {
    let failed = Description::default();
    out.throttle(1).array(results, |out, (name, result)| {
        let group = result.as_ref().unwrap_or(&failed);
        out.code(result).string(name).string(group.state.name());
        out.string(&group.protocol_type).string(&group.protocol);
        out.array(&group.members, |out, member| {
            out.string(&member.id).since(4, |it| it.nullable_string(member.instance_id.as_deref()));
            out.string(&member.client_id).string(&member.client_host);
            out.bytes(&member.metadata).bytes(&member.assignment)
        });
        out.since(3, |it| it.i32(NO_OPERATIONS))
    })
}

/// Writes the response to `ConsumerGroupHeartbeat`, whose strings have a compact length.
pub(super) fn write_unsupported_protocol(out: &mut Writer) -> &mut Writer {
    const MESSAGE: &str = "the broker supports only group.protocol=classic";
    let compact_len = i8::try_from(MESSAGE.len() + 1).expect("the message is short");
    let out = out.i8(0).throttle(0).i16(ErrorCode::UnsupportedVersion as i16);
    // No member ID, epoch, interval, assignment or tagged fields follow the message.
    out.i8(compact_len).raw(MESSAGE.as_bytes()).i8(0).i32(0).i32(0).i8(-1).i8(0)
}
