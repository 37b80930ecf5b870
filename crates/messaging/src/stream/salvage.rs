//! The parts of a [salvage](crate::salvage) that change a stream group's state directly.

use std::sync::Arc;

use bytes::Bytes;
use consensus::Index;

use super::{
    Lifetime, Piece, Position, Stream, StreamCommand, StreamConfig, StreamPath, StreamRejection,
    Streams,
};
use crate::frame::{self, Decoded};
use crate::partition::Producer;

impl Streams {
    pub(crate) fn paths(&self) -> impl Iterator<Item = &StreamPath> {
        self.state.streams.keys()
    }

    /// Applies an append even if the creation of its stream or the previous request of its producer
    /// is lost.
    pub(crate) fn apply_after_loss(&mut self, index: Index, payload: &Bytes) {
        use StreamRejection::{Epoch, Gap, NoStream};
        let Err(NoStream | Gap { .. } | Epoch) = self.apply(index, payload) else { return };
        let Ok(StreamCommand::Append { path, content_type, producer, .. }) =
            frame::decode(payload).map(|decoded| decoded.command)
        else {
            return;
        };
        if let Some(content_type) = content_type {
            let config = StreamConfig { content_type, lifetime: Lifetime::Unbounded };
            let create = StreamCommand::Create { path: path.clone(), config, closed: false };
            let _exists = self.apply(index, &frame::encode_with(0, &create, &[]));
        }
        // Record the producer's previous request, so that this one has the expected number.
        if let Some(stream) = self.state.streams.get_mut(&path)
            && let Some(producer) = producer
            && let Some(seq) = producer.seq.checked_sub(1)
        {
            Arc::make_mut(stream).producers.record(&Producer { seq, ..producer });
        }
        let _reply = self.apply(index, payload);
    }

    /// Removes the appends of lost entries, and returns their number per stream.
    pub(crate) fn remove_lost(
        &mut self,
        is_lost: &dyn Fn(Index) -> bool,
        read: &dyn Fn(Index) -> Bytes,
    ) -> Vec<(StreamPath, usize)> {
        let mut counts = Vec::new();
        for (path, mut stream) in self.state.streams.clone() {
            let indexes = stream.pieces.iter().flat_map(Piece::indexes);
            let lost: Vec<u64> = indexes.filter(|index| is_lost(Index(*index))).collect();
            if lost.is_empty() {
                continue;
            }
            for index in &lost {
                self.live.remove(*index, *index);
            }
            self.state.pieces -= stream.pieces.len() as u64;
            Arc::make_mut(&mut stream).split_pieces(is_lost, read);
            self.state.pieces += stream.pieces.len() as u64;
            self.state.streams.insert(path.clone(), stream);
            counts.push((path, lost.len()));
        }
        counts
    }
}

impl Stream {
    /// Cuts each piece at its first lost entry. Later appends become pieces of their own, with byte
    /// positions that are counted back from the end of the piece.
    fn split_pieces(&mut self, is_lost: &dyn Fn(Index) -> bool, read: &dyn Fn(Index) -> Bytes) {
        let mut end = self.tail.bytes;
        for piece in std::mem::take(&mut self.pieces).into_iter().rev() {
            let index = |at: u32| Index(piece.first.0 + u64::from(at));
            let intact = (0..piece.count).find(|at| is_lost(index(*at))).unwrap_or(piece.count);
            for at in (intact..piece.count).rev().filter(|at| !is_lost(index(*at))) {
                let payload = read(index(at));
                if let Ok(Decoded { records, .. }) = frame::decode::<StreamCommand>(&payload) {
                    end -= (payload.len() - records) as u64;
                }
                let start = Position { appends: piece.start.appends + u64::from(at), bytes: end };
                self.pieces.push_front(Piece { start, first: index(at), count: 1 });
            }
            if intact > 0 {
                self.pieces.push_front(Piece { count: intact, ..piece });
            }
            end = piece.start.bytes;
        }
    }
}
