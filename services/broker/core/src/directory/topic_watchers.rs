//! Notifies wildcard subscribers of the created, changed and deleted topics that match their patterns, so
//! that a catalog change costs nothing for the other subscribers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use messaging::ids::Name;
use messaging::subject::Pattern;
use mutex::Mutex;
use tokio::sync::Notify;

/// Maximum number of names that wait for one subscriber. Beyond it, the subscriber examines all topics.
const MAX_PENDING: usize = 64;

/// The watchers of one broker.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicWatchers(Arc<Mutex<Registry>>);

#[derive(Debug, Default)]
struct Registry {
    /// By the part of the pattern before its first wildcard, and then by a unique number.
    by_prefix: BTreeMap<String, BTreeMap<u64, Arc<Watcher>>>,
    next_number: u64,
}

#[derive(Debug)]
struct Watcher {
    pattern: Pattern,
    pending: Mutex<Option<ChangedTopics>>,
    notify: Notify,
}

/// The matching topics that have changed since the previous notification.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChangedTopics {
    Named(BTreeSet<Name>),
    /// Too many to list.
    Any,
}

/// A registration, which ends when it is dropped.
pub(crate) struct TopicWatch {
    watchers: TopicWatchers,
    prefix: String,
    number: u64,
    watcher: Arc<Watcher>,
}

impl TopicWatchers {
    /// Registers a pattern. The caller must read the directory afterwards.
    pub(crate) fn watch(&self, pattern: Pattern) -> TopicWatch {
        let mut prefix = pattern.to_string();
        prefix.truncate(prefix.find(['*', '>']).unwrap_or(prefix.len()));
        let watcher =
            Arc::new(Watcher { pattern, pending: Mutex::default(), notify: Notify::new() });
        let mut registry = self.0.lock();
        let number = registry.next_number;
        registry.next_number += 1;
        registry.by_prefix.entry(prefix.clone()).or_default().insert(number, watcher.clone());
        TopicWatch { watchers: self.clone(), prefix, number, watcher }
    }

    /// Reports a change of a topic, after the directory has it.
    pub(crate) fn notify(&self, topic: &Name) {
        let name = topic.as_str();
        let parents = name.match_indices('.').map(|(dot, _)| &name[..=dot]);
        let registry = self.0.lock();
        for prefix in parents.chain(["", name]) {
            let watchers = registry.by_prefix.get(prefix).into_iter().flat_map(BTreeMap::values);
            for watcher in watchers.filter(|watcher| watcher.pattern.matches(name)) {
                watcher.add(topic);
            }
        }
    }
}

impl Watcher {
    fn add(&self, topic: &Name) {
        let mut pending = self.pending.lock();
        let changed = pending.get_or_insert_with(|| ChangedTopics::Named(BTreeSet::new()));
        if let ChangedTopics::Named(names) = changed {
            names.insert(topic.clone());
            if names.len() > MAX_PENDING {
                *changed = ChangedTopics::Any;
            }
        }
        self.notify.notify_one();
    }
}

impl TopicWatch {
    pub(crate) fn pattern(&self) -> &Pattern {
        &self.watcher.pattern
    }

    /// Waits for the next changes. Cancelling it loses none.
    pub(crate) async fn changed(&self) -> ChangedTopics {
        loop {
            let pending = self.watcher.pending.lock().take();
            match pending {
                Some(changed) => return changed,
                None => self.watcher.notify.notified().await,
            }
        }
    }
}

impl Drop for TopicWatch {
    fn drop(&mut self) {
        let mut registry = self.watchers.0.lock();
        let Some(watchers) = registry.by_prefix.get_mut(&self.prefix) else { return };
        watchers.remove(&self.number);
        if watchers.is_empty() {
            registry.by_prefix.remove(&self.prefix);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn change_reaches_only_matching_watchers() {
        let watchers = TopicWatchers::default();
        let patterns = ["a.b.c", "a.*.c", "a.b.>", ">", "*.b.c", "a.b", "a.*", "b.>", "a.*.d"];
        let watches = patterns.map(|pattern| watchers.watch(pattern.parse().unwrap()));
        let name: Name = "a.b.c".parse().unwrap();
        watchers.notify(&name);
        for (position, watch) in watches.iter().enumerate() {
            let expected = (position < 5).then(|| ChangedTopics::Named([name.clone()].into()));
            assert_eq!(watch.changed().now_or_never(), expected, "{}", watch.pattern());
        }
        for number in 0..=MAX_PENDING {
            watchers.notify(&format!("t{number}").parse().unwrap());
        }
        assert_eq!(watches[3].changed().now_or_never(), Some(ChangedTopics::Any));
        drop(watches);
        assert!(watchers.0.lock().by_prefix.is_empty());
    }
}
