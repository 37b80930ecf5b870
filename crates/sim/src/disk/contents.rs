//! The bytes of a simulated file.
//!
//! Pages of zeros take no memory, so preallocating a WAL segment costs nothing. A clone shares its
//! pages until one side writes them.

use std::ops::Range;
use std::sync::Arc;

const PAGE: usize = 4096;

type Page = [u8; PAGE];

static ZERO_PAGE: Page = [0; PAGE];

#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    len: usize,
    /// An absent page reads as zeros.
    pages: Vec<Option<Arc<Page>>>,
}

/// The part of a read or a write that lies in one page.
struct Span {
    page: usize,
    in_page: Range<usize>,
    in_buffer: Range<usize>,
}

impl Contents {
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        let mut contents = Self::default();
        contents.write(0, bytes);
        contents
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Extends the file with zeros to at least `len` bytes.
    pub(super) fn grow(&mut self, len: usize) {
        self.len = self.len.max(len);
    }

    /// Returns the number of bytes read, which is short only at the end of the file.
    pub(super) fn read(&self, at: usize, buffer: &mut [u8]) -> usize {
        let len = buffer.len().min(self.len.saturating_sub(at));
        for span in spans(at, len) {
            let page = self.pages.get(span.page).and_then(Option::as_deref).unwrap_or(&ZERO_PAGE);
            buffer[span.in_buffer].copy_from_slice(&page[span.in_page]);
        }
        len
    }

    pub(super) fn write(&mut self, at: usize, bytes: &[u8]) {
        self.grow(at + bytes.len());
        for span in spans(at, bytes.len()) {
            let bytes = &bytes[span.in_buffer];
            let is_absent = self.pages.get(span.page).is_none_or(Option::is_none);
            if is_absent && *bytes == ZERO_PAGE[..bytes.len()] {
                continue;
            }
            if span.page >= self.pages.len() {
                self.pages.resize(span.page + 1, None);
            }
            let page = self.pages[span.page].get_or_insert_with(|| Arc::new(ZERO_PAGE));
            Arc::make_mut(page)[span.in_page].copy_from_slice(bytes);
        }
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len];
        self.read(0, &mut bytes);
        bytes
    }
}

/// Splits `len` bytes from position `at` at the page boundaries.
fn spans(at: usize, len: usize) -> impl Iterator<Item = Span> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let page = (at + done) / PAGE;
        let start = (at + done) % PAGE;
        let count = (PAGE - start).min(len - done);
        let in_buffer = done..done + count;
        done += count;
        Some(Span { page, in_page: start..start + count, in_buffer })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn random_writes_read_back_as_from_plain_vector() {
        for seed in crate::seeds(50) {
            let mut rng = Rng::new(seed);
            let mut contents = Contents::default();
            let mut model = Vec::new();
            for _ in 0..20 {
                let earlier = contents.clone();
                let earlier_model = model.clone();
                let at = rng.index(5 * PAGE);
                let bytes = vec![rng.index(3) as u8; rng.index(2 * PAGE)];
                contents.write(at, &bytes);
                model.resize(model.len().max(at + bytes.len()), 0);
                model[at..at + bytes.len()].copy_from_slice(&bytes);
                assert!(earlier.to_vec() == earlier_model, "seed {seed}: a clone has changed");

                let from = rng.index(model.len() + 1);
                let mut buffer = vec![9; 8 * PAGE];
                let len = contents.read(from, &mut buffer);
                assert!(buffer[..len] == model[from..], "seed {seed}");
            }
        }
    }

    #[test]
    fn zeros_take_no_pages() {
        let mut contents = Contents::from_bytes(&vec![0; 1 << 20]);
        contents.grow(1 << 30);
        assert_eq!((contents.len(), contents.pages.len()), (1 << 30, 0));
    }
}
