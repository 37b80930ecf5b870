//! Decodes the response to an export request.

use bytes::BytesMut;
use client::http::Streaming;

use super::error::{MoveError, Result};
use super::export::ExportFrame;
use crate::peer::decode_records;

pub(super) struct ExportStream {
    body: Streaming,
    buffer: BytesMut,
    /// The first frame, until [`Self::next`] returns it.
    first: Option<ExportFrame>,
}

impl ExportStream {
    /// Waits for the first frame of `body`.
    pub(super) async fn open(body: Streaming) -> Result<Self> {
        let mut stream = Self { body, buffer: BytesMut::new(), first: None };
        stream.first = Some(stream.next().await?);
        Ok(stream)
    }

    /// Returns whether the node cannot continue the export from the requested position.
    pub(super) const fn is_broken(&self) -> bool {
        matches!(self.first, Some(ExportFrame::Broken))
    }

    pub(super) async fn next(&mut self) -> Result<ExportFrame> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        loop {
            match decode_records(&mut self.buffer)? {
                Some(ExportFrame::Unmovable(key)) => return Err(MoveError::Unmovable(key)),
                Some(frame) => return Ok(frame),
                None => (),
            }
            let chunk = self.body.chunk().await?.ok_or(MoveError::Truncated)?;
            self.buffer.extend_from_slice(&chunk);
        }
    }
}
