//! A bounded map of recently used keys.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};

use mutex::Mutex;

/// The number of keys in each of the two generations.
const GENERATION_KEYS: usize = 4096;

/// Keeps a value for at least the [`GENERATION_KEYS`] most recently used keys, of which it stores only a
/// seeded hash. A client with many keys can make it forget the others, but cannot change their values.
#[derive(Debug)]
pub(crate) struct RecentMap<V> {
    hasher: RandomState,
    generations: Mutex<Generations<V>>,
}

#[derive(Debug)]
struct Generations<V> {
    current: HashMap<u64, V>,
    previous: HashMap<u64, V>,
}

impl<V> Default for RecentMap<V> {
    fn default() -> Self {
        let generations = Generations { current: HashMap::new(), previous: HashMap::new() };
        Self { hasher: RandomState::new(), generations: Mutex::new(generations) }
    }
}

impl<V> RecentMap<V> {
    /// Lets `access` read, set or remove the value of `key`.
    pub(crate) fn with<T>(&self, key: impl Hash, access: impl FnOnce(&mut Option<V>) -> T) -> T {
        let key = self.hasher.hash_one(key);
        let mut generations = self.generations.lock();
        let Generations { current, previous } = &mut *generations;
        let mut value = current.remove(&key).or_else(|| previous.remove(&key));
        let result = access(&mut value);
        if let Some(value) = value {
            if current.len() >= GENERATION_KEYS {
                *previous = std::mem::take(current);
            }
            current.insert(key, value);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_keys_evict_only_unused_ones() {
        let map = RecentMap::default();
        for key in 0..3 * GENERATION_KEYS {
            map.with(key, |value| *value = Some(key));
            assert_eq!(map.with(0_usize, |value| *value), Some(0));
        }
        assert_eq!(map.with(1_usize, |value| *value), None);
    }
}
