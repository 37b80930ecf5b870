//! The requests of consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::PartitionHandle;
use kafka::group::{
    Committed, Description, GroupReply, GroupRequest, MAX_NAME_BYTES, MAX_OFFSET_METADATA_BYTES,
    MemberRef, Outcome, Partition,
};
use kafka::messages::{self, Response, Results, Topics};
use kafka::{Error, ErrorCode};

use super::Client;

/// After this error, a client looks for the coordinator again and retries.
fn unavailable(error: impl std::fmt::Display) -> Error {
    ErrorCode::CoordinatorNotAvailable.with(error)
}

impl Client {
    async fn group_partition(&self, group: &str) -> Result<Arc<PartitionHandle>, Error> {
        self.may_describe_group(group)?;
        if !(1..=MAX_NAME_BYTES).contains(&group.len()) {
            let message = format_args!("a group ID must have 1 to {MAX_NAME_BYTES} bytes");
            return Err(ErrorCode::InvalidGroupId.with(message));
        }
        Box::pin(self.broker().consumer_groups.find_or_create(group)).await.map_err(unavailable)
    }

    pub(crate) async fn find_coordinator(&self, group: &str) -> Result<messages::Broker, Error> {
        let broker = self.serving_broker(&self.group_partition(group).await?).await;
        broker.ok_or_else(|| unavailable("the group has no leader"))
    }

    /// Returns the partition of a group that clients must reach through this broker.
    async fn served_group(&self, group: &str) -> Result<Arc<PartitionHandle>, Error> {
        let partition = self.group_partition(group).await?;
        if self.serves(&partition).await {
            Ok(partition)
        } else {
            Err(ErrorCode::NotCoordinator.into())
        }
    }

    async fn call_group(&self, group: &str, request: GroupRequest) -> Result<GroupReply, Error> {
        let (partition, broker) = (self.served_group(group).await?, self.broker());
        let call = Box::pin(broker.consumer_groups.call(&partition, group, request));
        let outcome = broker.node.draining.run_until_cancelled(call).await;
        Ok(outcome.ok_or(ErrorCode::NotCoordinator)?.map_err(unavailable)??)
    }

    pub(crate) async fn membership(&self, group: &str, mut request: GroupRequest) -> Outcome {
        self.may_use_group(group).map_err(|error| error.code)?;
        if let GroupRequest::Join(join) = &mut request {
            join.client_host = format!("/{}", self.address.ip().to_canonical());
        }
        self.call_group(group, request).await.map_err(|error| error.code)
    }

    pub(crate) async fn commit(
        &self,
        group: &str,
        member: MemberRef,
        offsets: Topics<Committed>,
    ) -> Topics<Result<(), Error>> {
        let (mut results, mut valid) = (Vec::new(), Vec::new());
        for (name, partitions) in offsets {
            let topic = async {
                self.may_use_group(group)?;
                self.may(Role::Consume, &name)?;
                self.topic(&name).await.map_err(|error| match error.code {
                    ErrorCode::NotLeaderOrFollower => ErrorCode::CoordinatorNotAvailable.into(),
                    _ => error,
                })
            };
            let topic = topic.await;
            let mut check = |number: i32, mut committed: Committed| {
                let topic = topic.clone()?;
                topic.partition(number.cast_unsigned()).map_err(super::errors::of_read)?;
                if committed.metadata.len() > MAX_OFFSET_METADATA_BYTES {
                    return Err(ErrorCode::OffsetMetadataTooLarge.into());
                }
                committed.topic_created_ms = topic.entry.created_ms;
                valid.push(((name.clone(), number), committed));
                Ok(())
            };
            let checked: Vec<_> =
                partitions.into_iter().map(|(at, it)| (at, check(at, it))).collect();
            results.push((name, checked));
        }
        if !valid.is_empty()
            && let Err(error) = self.call_group(group, GroupRequest::Commit(member, valid)).await
        {
            let all = results.iter_mut().flat_map(|(_, partitions)| partitions);
            all.filter(|(_, it)| it.is_ok()).for_each(|(_, it)| *it = Err(error.code.into()));
        }
        results
    }

    async fn committed(&self, group: &str) -> Result<BTreeMap<Partition, Committed>, Error> {
        let partition = self.served_group(group).await?;
        let offsets = self.broker().consumer_groups.offsets(&partition, group).await;
        Ok(offsets.map_err(unavailable)??.into_iter().collect())
    }

    pub(crate) async fn offsets(&self, group: &str, requested: Option<Topics<()>>) -> Response {
        let mut committed = self.committed(group).await.map_err(|error| Error::from(error.code));
        // A partition that is named twice gets one result, which bounds the size of the response.
        let mut wanted: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
        if let Some(requested) = requested {
            for (name, partitions) in requested {
                wanted
                    .entry(name)
                    .or_default()
                    .extend(partitions.iter().map(|(number, ())| number));
            }
        } else {
            let all =
                committed.iter().flat_map(BTreeMap::keys).filter(|it| self.caller.knows(&it.0));
            all.for_each(|(name, number)| {
                wanted.entry(name.clone()).or_default().extend([*number])
            });
        }
        let topics = wanted.into_iter().map(|(name, numbers)| {
            let allowed = self.may_describe(&name).map_err(|error| error.code);
            let mut find = |number| {
                let committed = committed.as_mut().map_err(|error| error.code)?;
                Ok(allowed.map(|()| committed.remove(&(name.clone(), number)))?)
            };
            let results = numbers.into_iter().map(|number| (number, find(number))).collect();
            (name, results)
        });
        let topics = topics.collect();
        Response::OffsetFetch(committed.map(drop), topics)
    }

    pub(crate) async fn describe_groups(&self, names: Vec<String>) -> Results<Description> {
        let (mut results, mut seen) = (Vec::new(), BTreeSet::new());
        for name in names.into_iter().filter(|name| seen.insert(name.clone())) {
            let result = match self.call_group(&name, GroupRequest::Describe).await {
                Ok(GroupReply::Described(description)) => Ok(description),
                Ok(_) => Err(ErrorCode::UnknownServerError.into()),
                Err(error) => Err(error),
            };
            results.push((name, result));
        }
        results
    }

    /// Clients merge the lists of all brokers, so each lists only its own groups.
    pub(crate) async fn list_groups(&self) -> Result<Vec<(String, String)>, Error> {
        let (groups, mut listed) = (&self.broker().consumer_groups, Vec::new());
        for partition in groups.partitions().await.map_err(unavailable)? {
            let broker = self.serving_broker(&partition).await;
            if Some(broker.ok_or(ErrorCode::CoordinatorNotAvailable)?.id) == self.own_id() {
                listed.extend(groups.list(&partition).await.map_err(unavailable)?);
            }
        }
        listed.retain(|(name, _)| self.may_describe_group(name).is_ok());
        Ok(listed)
    }

    pub(crate) async fn delete_groups(&self, names: Vec<String>) -> Results<()> {
        let mut results = Vec::new();
        for name in names {
            let result = match self.caller.may(Role::Admin, &name) {
                Ok(()) => self.call_group(&name, GroupRequest::Delete).await.map(drop),
                Err(_) => Err(ErrorCode::GroupAuthorizationFailed.into()),
            };
            self.audit("DeleteGroups", &name, &result);
            results.push((name, result));
        }
        results
    }
}
