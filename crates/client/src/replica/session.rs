//! Session tokens for read-your-writes and monotonic reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::replica::Position;
use mutex::Mutex;

/// In a sharded store, the bits of an epoch above this one identify its group.
const GROUP_TAG_SHIFT: u32 = 32;

/// The newest position that the session has observed in each group. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Session(Arc<Mutex<BTreeMap<u64, Position>>>);

impl Session {
    /// Returns the value of `x-session`, or `None` before the first response.
    pub(super) fn token(&self) -> Option<String> {
        let positions: Vec<String> = self.0.lock().values().map(Position::to_string).collect();
        (!positions.is_empty()).then(|| positions.join(","))
    }

    /// Merges the token of a response. Responses can arrive out of order, so positions only
    /// advance.
    pub(super) fn observe(&self, token: &str) {
        let mut positions = self.0.lock();
        for position in token.split(',').filter_map(|part| part.trim().parse::<Position>().ok()) {
            let newest = positions.entry(position.epoch >> GROUP_TAG_SHIFT).or_default();
            *newest = position.max(*newest);
        }
    }

    pub(super) fn reset(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_keeps_newest_position_per_group() {
        let one = 1_u64 << GROUP_TAG_SHIFT;
        let other = 2_u64 << GROUP_TAG_SHIFT;
        let session = Session::default();
        assert_eq!(session.token(), None);
        session.observe(&format!("{}:20,{}:5", one + 3, other + 1));
        session.observe(&format!("{}:30, {}:9", one + 2, other + 1));
        assert_eq!(session.token(), Some(format!("{}:20,{}:9", one + 3, other + 1)));
        session.reset();
        assert_eq!(session.token(), None);
    }
}
