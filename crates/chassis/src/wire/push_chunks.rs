//! The memory of pushed messages: chunks into which publishers encode many messages each.

use bytes::Bytes;

use super::reply::Encoded;

/// The size at which a chunk stops growing. A backlog is thus never copied, and is freed as it is sent.
const CHUNK_BYTES: usize = 64 << 10;

/// The smallest allocation.
const MIN_CHUNK_BYTES: usize = 256;

/// A queue of bytes that holds no buffer while it is empty.
#[derive(Debug, Default)]
pub(super) struct PushChunks {
    sealed: Vec<Bytes>,
    sealed_len: usize,
    sealed_capacity: usize,
    /// The part of `sealed_len` that needed no space in a chunk.
    pushed_len: usize,
    /// The chunk to which messages are appended.
    tail: Vec<u8>,
    /// The size of the previous batch, which predicts that of the next one.
    previous_len: usize,
}

impl PushChunks {
    pub(super) const fn len(&self) -> usize {
        self.sealed_len + self.tail.len()
    }

    const fn copied_len(&self) -> usize {
        self.len() - self.pushed_len
    }

    /// Returns the allocated bytes.
    pub(super) const fn capacity(&self) -> usize {
        self.sealed_capacity + self.tail.capacity()
    }

    pub(super) const fn has_space(&self, len: usize) -> bool {
        self.tail.capacity() - self.tail.len() >= len
    }

    pub(super) const fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.tail
    }

    /// Makes space for `len` further bytes in the tail.
    pub(super) fn grow(&mut self, len: usize) {
        if self.tail.len() + len > CHUNK_BYTES {
            self.seal_tail();
        }
        let expected =
            self.previous_len.max(2 * self.copied_len()).clamp(MIN_CHUNK_BYTES, CHUNK_BYTES);
        self.tail.reserve_exact(len.max(expected.saturating_sub(self.tail.len())));
    }

    /// Appends a message without copying it.
    pub(super) fn push(&mut self, message: Bytes) {
        self.seal_tail();
        self.sealed_len += message.len();
        self.pushed_len += message.len();
        self.sealed_capacity += message.len() + size_of::<Bytes>();
        self.sealed.push(message);
    }

    fn seal_tail(&mut self) {
        let chunk = self.take_tail();
        if chunk.is_empty() {
            return;
        }
        self.sealed_len += chunk.len();
        self.sealed_capacity += chunk.capacity();
        self.sealed.push(chunk.into());
    }

    /// The writer charges only the length of a chunk, so a chunk must not be mostly empty.
    fn take_tail(&mut self) -> Vec<u8> {
        let mut chunk = std::mem::take(&mut self.tail);
        if chunk.capacity() > MIN_CHUNK_BYTES.max(2 * chunk.len()) {
            chunk.shrink_to_fit();
        }
        chunk
    }

    /// Removes all bytes.
    pub(super) fn take(&mut self) -> Encoded {
        if self.len() > 0 {
            self.previous_len = self.copied_len();
        }
        if self.sealed.is_empty() {
            return Encoded::Contiguous(self.take_tail());
        }
        self.seal_tail();
        self.sealed_len = 0;
        self.pushed_len = 0;
        self.sealed_capacity = 0;
        Encoded::Parts(std::mem::take(&mut self.sealed))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn encoded_and_pushed_messages_keep_order_and_waste_little_memory(
            messages in prop::collection::vec(
                (prop_oneof![1..300_usize, 1..100_000_usize], any::<bool>()),
                1..30,
            ),
        ) {
            let mut chunks = PushChunks::default();
            let mut sent = Vec::new();
            for (index, (len, is_pushed)) in messages.into_iter().enumerate() {
                let message = vec![index as u8; len];
                sent.extend_from_slice(&message);
                if is_pushed {
                    chunks.push(message.into());
                    continue;
                }
                if !chunks.has_space(len) {
                    chunks.grow(len);
                }
                prop_assert!(chunks.has_space(len));
                chunks.tail().extend_from_slice(&message);
            }
            prop_assert_eq!(chunks.len(), sent.len());
            prop_assert!(chunks.capacity() <= 2 * (sent.len() + CHUNK_BYTES));
            let taken = match chunks.take() {
                Encoded::Contiguous(bytes) => bytes,
                Encoded::Parts(parts) => parts.concat(),
            };
            prop_assert!(taken == sent);
            prop_assert_eq!(chunks.capacity(), 0);
        }
    }
}
