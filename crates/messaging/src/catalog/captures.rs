//! Applies the commands of [`capture`](crate::capture) to the catalog.

use std::sync::Arc;

use super::{CATALOG, Catalog, CatalogRejection, CatalogReply, Changed, ChangedItem};
use crate::capture::{self, CaptureCommand, CaptureTable, CaptureTarget, MAX_CAPTURED_PATTERNS};

impl Catalog {
    /// Returns the captures of all topics and queues.
    #[must_use]
    pub fn captures(&self) -> &CaptureTable {
        &self.captures
    }

    /// Returns the reply that a command would get.
    pub fn check_capture(&self, command: &CaptureCommand) -> CatalogReply {
        match command.target() {
            CaptureTarget::Topic(name) if !self.state.topics.contains_key(name) => {
                return Err(CatalogRejection::NoTopic(name.clone()));
            }
            CaptureTarget::Queue(name) if !self.state.queues.contains_key(name) => {
                return Err(CatalogRejection::NoQueue(name.clone()));
            }
            _ => {}
        }
        let current = self.captures.get(command.target());
        let CaptureCommand::Put { capture, .. } = command else {
            return Ok(if current.is_some() { Changed::Deleted } else { Changed::Unchanged });
        };
        let total: usize = self.captures.values().map(|capture| capture.patterns.len()).sum();
        let replaced = current.map_or(0, |current| current.patterns.len());
        if total - replaced + capture.patterns.len() > MAX_CAPTURED_PATTERNS {
            let what = "captured subject patterns";
            return Err(CatalogRejection::Limit { what, max: MAX_CAPTURED_PATTERNS });
        }
        Ok(match current {
            None => Changed::Created,
            Some(current) if **current == *capture => Changed::Unchanged,
            Some(_) => Changed::Updated,
        })
    }

    /// Applies a [`CaptureCommand`]. Returns `None` for any other entry.
    pub(super) fn apply_capture(&mut self, payload: &[u8]) -> Option<CatalogReply> {
        let decoded = capture::TAG.decode::<CaptureCommand>(payload)?;
        self.state.now = self.state.now.max(decoded.stamp);
        let reply = self.check_capture(&decoded.command);
        if matches!(reply, Err(_) | Ok(Changed::Unchanged)) {
            return Some(reply);
        }
        match decoded.command {
            CaptureCommand::Put { target, capture } => {
                self.captures.insert(target, Arc::new(capture));
            }
            CaptureCommand::Delete { target } => self.remove_capture(&target),
        }
        // The catalog's own group stands for the settings of the whole cluster.
        self.touch(ChangedItem::Group(CATALOG));
        Some(reply)
    }

    /// Removes the capture of a topic or queue, if it has one.
    pub(super) fn remove_capture(&mut self, target: &CaptureTarget) {
        // Even a removal without an effect would copy the shared table, for which each broker would
        // rebuild its index.
        if self.captures.contains_key(target) {
            self.captures.remove(target);
        }
    }
}

#[cfg(test)]
mod tests {
    use consensus::NodeId;

    use super::super::CatalogCommand;
    use super::super::apply::testing::{apply, name, put_queue, put_topic, with_brokers};
    use super::*;
    use crate::capture::{Capture, MAX_CAPTURE_PATTERNS};

    fn put(target: CaptureTarget, patterns: &[&str], acknowledge: bool) -> CaptureCommand {
        let patterns = patterns.iter().map(|pattern| (*pattern).to_owned()).collect();
        CaptureCommand::Put { target, capture: Capture::new(patterns, acknowledge).unwrap() }
    }

    fn commands() -> [CaptureCommand; 3] {
        [
            CaptureCommand::Delete { target: CaptureTarget::Topic(name("t")) },
            put(CaptureTarget::Topic(name("t")), &["orders.>", "*.ä"], true),
            put(CaptureTarget::Queue(name("q")), &["jobs"], false),
        ]
    }

    fn populated() -> Catalog {
        let mut catalog = with_brokers(1);
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        apply(&mut catalog, &put_topic("t", None)).unwrap();
        for command in commands() {
            catalog.apply(&command.payload(5)).unwrap();
        }
        catalog
    }

    /// Existing logs and snapshots contain the bytes of these fixtures.
    #[test]
    fn entries_and_snapshot_of_version_13_are_stable() {
        let entries = commands().map(|command| command.payload(5)).concat();
        assert_eq!(entries, include_bytes!("../../tests/fixtures/capture-entries-v13.bin"));

        let snapshot = include_bytes!("../../tests/fixtures/capture-snapshot-v13.bin");
        assert_eq!(snapshot[0], 13);
        let mut restored = Catalog::default();
        restored.restore(snapshot).unwrap();
        assert_eq!(restored.captures().len(), 2);
        assert_eq!(restored.captures(), populated().captures());
    }

    #[test]
    fn restored_cluster_keeps_captures() {
        let mut restored = Catalog::default();
        restored.restore(&populated().into_restored(NodeId(9), 10).snapshot).unwrap();
        assert_eq!(restored.captures(), populated().captures());
    }

    #[test]
    fn deletion_of_destination_removes_capture_and_lowers_snapshot_version() {
        let mut catalog = populated();
        apply(&mut catalog, &CatalogCommand::DeleteQueue { name: name("q") }).unwrap();
        apply(&mut catalog, &CatalogCommand::DeleteTopic { name: name("t") }).unwrap();
        assert!(catalog.captures().is_empty());
        assert_eq!(catalog.snapshot()()[0], 4);
        let [_, late, _] = commands();
        assert_eq!(catalog.apply(&late.payload(6)), Err(CatalogRejection::NoTopic(name("t"))));
    }

    #[test]
    fn only_change_raises_revision() {
        let mut catalog = populated();
        let revision = catalog.revision();
        let [delete, same, _] = commands();
        assert_eq!(catalog.apply(&same.payload(6)), Ok(Changed::Unchanged));
        assert_eq!(catalog.revision(), revision);
        assert_eq!(catalog.apply(&delete.payload(6)), Ok(Changed::Deleted));
        assert_eq!(catalog.revision(), revision + 1);
    }

    #[test]
    fn pattern_limit_rejects_new_capture_but_not_replacement() {
        let mut catalog = with_brokers(1);
        let patterns: Vec<_> = (0..MAX_CAPTURE_PATTERNS).map(|number| number.to_string()).collect();
        let patterns: Vec<_> = patterns.iter().map(String::as_str).collect();
        let mut set = |number: usize, acknowledge| {
            let queue = format!("q{number}");
            apply(&mut catalog, &put_queue(&queue, None)).unwrap();
            let command = put(CaptureTarget::Queue(name(&queue)), &patterns, acknowledge);
            catalog.apply(&command.payload(1))
        };
        let fitting = MAX_CAPTURED_PATTERNS / MAX_CAPTURE_PATTERNS;
        for number in 0..fitting {
            assert_eq!(set(number, true), Ok(Changed::Created));
        }
        assert!(matches!(set(fitting, true), Err(CatalogRejection::Limit { .. })));
        assert_eq!(set(0, false), Ok(Changed::Updated));
    }
}
