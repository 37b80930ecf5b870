//! Assembles a published message from its method, its header and its body frames.

use bytes::Bytes;

use crate::frame::ContentHeader;
use crate::method::BasicPublish;
use crate::{Exception, Properties, ReplyCode};

/// A complete `basic.publish`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Publish {
    pub method: BasicPublish,
    pub properties: Properties,
    pub body: Bytes,
}

/// A message whose frames are arriving.
#[derive(Debug)]
pub(super) struct Assembly {
    method: BasicPublish,
    header: Option<ContentHeader>,
    /// It grows as the bytes arrive, because the declared size is only a claim.
    body: Vec<u8>,
}

impl Assembly {
    pub(super) const fn new(method: BasicPublish) -> Self {
        Self { method, header: None, body: Vec::new() }
    }

    /// Returns the memory that the incomplete message holds.
    pub(super) fn bytes(&self) -> usize {
        let headers = self.header.as_ref().and_then(|header| header.properties.headers.as_ref());
        headers.map_or(0, |headers| headers.as_bytes().len()) + self.body.len()
    }

    /// Returns the message if its body is empty.
    pub(super) fn add_header(
        &mut self,
        header: ContentHeader,
        max_body_bytes: u64,
    ) -> Result<Option<Publish>, Exception> {
        if self.header.is_some() {
            return Err(unexpected("expected a body frame, but got a second content header"));
        }
        let body_bytes = header.body_bytes;
        if body_bytes > max_body_bytes {
            let detail = format!(
                "message size {body_bytes} is larger than configured max size {max_body_bytes} \
                 (broker.max_message_bytes)"
            );
            let exception = Exception::new(ReplyCode::PreconditionFailed, detail);
            return Err(exception.in_method(BasicPublish::ID));
        }
        self.header = Some(header);
        Ok(if body_bytes == 0 { self.finish(Bytes::new()) } else { None })
    }

    /// Returns the message if `chunk` completes it. A body in one frame is not copied.
    pub(super) fn add_body(&mut self, chunk: Bytes) -> Result<Option<Publish>, Exception> {
        let Some(header) = &self.header else {
            return Err(unexpected("expected a content header, but got a body frame"));
        };
        let missing = header.body_bytes - self.body.len() as u64;
        if chunk.len() as u64 > missing {
            let detail = format!("the body exceeds its declared size of {}", header.body_bytes);
            return Err(Exception::new(ReplyCode::FrameError, detail).in_method(BasicPublish::ID));
        }
        let is_last = chunk.len() as u64 == missing;
        if is_last && self.body.is_empty() {
            return Ok(self.finish(chunk));
        }
        self.body.extend_from_slice(&chunk);
        if !is_last {
            return Ok(None);
        }
        let body = std::mem::take(&mut self.body).into_boxed_slice();
        Ok(self.finish(body.into()))
    }

    fn finish(&mut self, body: Bytes) -> Option<Publish> {
        let properties = self.header.take()?.properties;
        Some(Publish { method: std::mem::take(&mut self.method), properties, body })
    }
}

pub(super) fn unexpected(detail: &str) -> Exception {
    Exception::new(ReplyCode::UnexpectedFrame, detail).in_method(BasicPublish::ID)
}
