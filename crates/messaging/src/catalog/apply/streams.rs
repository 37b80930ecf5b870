//! Creates the stream groups.

use std::sync::Arc;

use super::{CatalogRejection, CatalogReply, Changed};
use crate::catalog::{
    Catalog, ChangedItem, Kind, MAX_STREAM_GROUPS, ReplicationFactor, StreamsEntry,
};

impl Catalog {
    /// Creates the groups once. Their number is fixed, because it determines the group of each
    /// path.
    pub(super) fn create_stream_groups(
        &mut self,
        groups: u32,
        copies: ReplicationFactor,
    ) -> CatalogReply {
        if self.state.streams.is_some() {
            return Ok(Changed::Unchanged);
        }
        if !(1..=MAX_STREAM_GROUPS).contains(&groups) {
            let max = MAX_STREAM_GROUPS as usize;
            return Err(CatalogRejection::Limit { what: "stream groups", max });
        }
        let replicas = self.replication_factor(copies, None)?;
        self.check_groups(groups as usize, replicas)?;
        let groups =
            (0..groups).map(|number| self.create_group(Kind::Streams { number }, replicas));
        let groups = groups.collect();
        self.state.streams = Some(Arc::new(StreamsEntry { groups, replicas }));
        self.touch(ChangedItem::Streams);
        Ok(Changed::Created)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{apply, with_brokers};
    use super::*;
    use crate::catalog::CatalogCommand;

    #[test]
    fn stream_groups_are_created_once() {
        let found =
            |groups| CatalogCommand::FoundStreams { groups, copies: ReplicationFactor::default() };
        let mut catalog = with_brokers(3);
        assert!(apply(&mut catalog, &found(0)).is_err());
        assert!(apply(&mut catalog, &found(MAX_STREAM_GROUPS + 1)).is_err());
        assert_eq!(apply(&mut catalog, &found(16)), Ok(Changed::Created));
        let groups = catalog.streams().unwrap().groups.clone();
        assert_eq!(groups.len(), 16);
        for (number, group) in (0..).zip(&groups) {
            assert_eq!(catalog.groups()[group].kind, Kind::Streams { number });
        }
        assert_eq!(apply(&mut catalog, &found(4)), Ok(Changed::Unchanged));
        assert_eq!(catalog.streams().unwrap().groups, groups);
    }
}
