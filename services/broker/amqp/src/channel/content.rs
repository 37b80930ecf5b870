//! Encodes the content of a delivery without a copy of a large body for each consumer.

use amqp::Properties;
use amqp::frame::{self, END, OVERHEAD_BYTES, body_frames, put_content_header};
use bytes::Bytes;
use chassis::payload::{Parts, is_large};

/// Like [`frame::put_content`].
pub(super) fn put_content(
    channel: u16,
    properties: &Properties,
    body: &Bytes,
    frame_max: u32,
    out: &mut Parts,
) {
    if !is_large(body.len()) {
        return frame::put_content(channel, properties, body, frame_max, out.tail());
    }
    put_content_header(channel, body.len() as u64, properties, out.tail());
    if is_large((frame_max as usize).saturating_sub(OVERHEAD_BYTES)) {
        return put_body_frames(channel, body, frame_max, out);
    }
    // Small frames are shared as a whole, by the consumers that have the same channel number.
    let mut frames = Parts::default();
    put_body_frames(channel, body, frame_max, &mut frames);
    out.put(&frames.into_contiguous());
}

fn put_body_frames(channel: u16, body: &Bytes, frame_max: u32, out: &mut Parts) {
    for (header, chunk) in body_frames(channel, body, frame_max) {
        out.put(&header);
        out.push(body.slice_ref(chunk));
        out.put(&[END]);
    }
}
