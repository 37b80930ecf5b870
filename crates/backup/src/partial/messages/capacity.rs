//! Checks that an existing topic or queue can take the archived messages, before any purge.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use api::broker::{STORAGE_LIMITS, StorageLimitList};
use serde_json::Value;

use super::{Kind, MessageRestore, number};
use crate::commands::count;
use crate::partial::IfExists;
use crate::partial::report::Report;

/// Covers the fields of an import request other than its batch.
const REQUEST_OVERHEAD_BYTES: usize = 256;
const MAX_BATCH_SETTING: &str = "max.message.bytes";

/// The sizes of the archived messages.
#[derive(Default)]
pub(super) struct Sizes {
    /// The size with attributes, as the limits count it, by partition. A queue has partition 0.
    pub(super) stored_bytes: BTreeMap<u64, u64>,
    pub(super) largest_batch_bytes: usize,
}

impl Sizes {
    /// Takes the stored sizes from the settings in an extract.
    pub(super) fn read_stored(&mut self, settings: &mut Value) {
        self.stored_bytes = partition_bytes(settings);
        let of_queue = settings.as_object_mut().and_then(|fields| fields.remove("stored_bytes"));
        if let Some(bytes) = of_queue.and_then(|bytes| bytes.as_u64()) {
            self.stored_bytes.insert(0, bytes);
        }
    }

    fn total_bytes(&self) -> u64 {
        self.stored_bytes.values().sum()
    }
}

/// Returns the size of each partition in the JSON of a topic.
fn partition_bytes(topic: &Value) -> BTreeMap<u64, u64> {
    let partitions = topic["partition_stats"].as_array().into_iter().flatten();
    partitions.map(|stats| (number(stats, "/partition"), number(stats, "/bytes"))).collect()
}

/// A target that exists, and the messages that it must take.
pub(super) struct Capacity<'a> {
    pub(super) restore: &'a MessageRestore<'a>,
    /// The JSON of the target.
    pub(super) live: &'a Value,
    /// The settings in the extract.
    pub(super) archived: &'a Value,
    pub(super) sizes: &'a Sizes,
}

impl Capacity<'_> {
    /// Reports the conflicts with the target, and fails if it cannot take the messages.
    pub(super) async fn check(&self, report: &mut Report) -> Result<()> {
        report.conflicts = number(self.live, "/messages") + number(self.live, "/stats/messages");
        match self.restore.job.if_exists {
            IfExists::Fail if report.conflicts > 0 => {
                report.refusal = Some(format!(
                    "{} has {}; pass --if-exists append or replace, or restore under another name \
                     with --as",
                    self.restore.title(),
                    count(report.conflicts, "message")
                ));
                return Ok(());
            }
            IfExists::Replace => report.deleted = report.conflicts,
            _ => (),
        }
        match self.restore.kind {
            Kind::Queue => self.check_queue(report)?,
            Kind::Topic => self.check_topic(report)?,
        }
        if report.deleted > 0 {
            self.check_storage_limits().await?;
            let job = self.restore.job;
            let bytes = self.sizes.largest_batch_bytes + REQUEST_OVERHEAD_BYTES;
            let accepted = job.live.check_import(job.service, bytes).await;
            accepted.context("cannot send the largest batch; name the brokers in --endpoint")?;
        }
        Ok(())
    }

    fn appends(&self) -> bool {
        self.restore.job.if_exists == IfExists::Append
    }

    fn check_queue(&self, report: &Report) -> Result<()> {
        let config = &self.live["config"];
        let length_limit = &self.live["options"]["length_limit"];
        let fits = |limit: &Value, drops: bool, bytes: u64| {
            [("messages", report.archived), ("bytes", bytes)].into_iter().all(|(unit, needed)| {
                // The live messages may be those of an interrupted run, so they count only if the
                // queue would drop them.
                let used = number(self.live, &format!("/stats/{unit}"));
                let kept = if drops && self.appends() { used } else { 0 };
                limit[unit].as_u64().is_none_or(|max| kept + needed <= max)
            })
        };
        let title = self.restore.title();
        let messages = count(report.archived, "message");
        let stored_bytes = self.sizes.total_bytes().max(report.bytes);
        ensure!(
            fits(&config["capacity"], config["overflow"] == "drop-oldest", stored_bytes),
            "the capacity of {title} is too small for {messages}; raise it"
        );
        let drops = length_limit["overflow"].as_str().is_none_or(|rule| rule == "drop-head");
        ensure!(
            fits(length_limit, drops, report.bytes),
            "the length limit of {title} is too small for {messages}; raise it, or use --as"
        );
        Ok(())
    }

    fn check_topic(&self, report: &mut Report) -> Result<()> {
        let Self { live, archived, .. } = *self;
        let title = self.restore.title();
        let partitions = number(live, "/partitions");
        let needed = number(archived, "/partitions");
        ensure!(
            partitions >= needed,
            "{title} has {}, but the archived topic has {needed}; add partitions, or use --as",
            count(partitions, "partition")
        );
        ensure!(
            partition_bytes(live).len() as u64 == partitions,
            "a partition of {title} is down; retry when it has a leader"
        );
        self.check_size_limit(report)?;
        let is_compacted = live["compact_by_key"] == true;
        if is_compacted && self.appends() && report.conflicts > 0 {
            report.add_omission(format!(
                "{title} is compacted, so the restored messages supersede live ones with their keys"
            ));
        }
        if report.deleted > 0 {
            ensure!(
                !is_compacted || archived["compact_by_key"] == true,
                "{title} is compacted, and would reject archived messages without a key; use --as"
            );
            self.check_batch_limit()?;
        }
        if ["partitions", "key_hash"].iter().any(|field| live.get(field) != archived.get(field)) {
            report.add_omission(format!(
                "{title} maps keys to other partitions than the archived topic; the restored \
                 messages keep their partitions"
            ));
        }
        Ok(())
    }

    fn check_size_limit(&self, report: &mut Report) -> Result<()> {
        let Some(limit) = self.live["retention"]["bytes"].as_u64() else { return Ok(()) };
        let title = self.restore.title();
        // A partition can exceed its own limit until retention has removed a whole segment.
        let is_lower = self.archived["retention"]["bytes"].as_u64().is_none_or(|own| limit < own);
        let live_bytes = partition_bytes(self.live);
        for (partition, needed) in &self.sizes.stored_bytes {
            ensure!(
                !is_lower || *needed <= limit,
                "the size limit of {title} is too small for the archived messages; raise its retention"
            );
            let used = live_bytes.get(partition).copied().unwrap_or_default();
            if self.appends() && used > 0 && used + needed > limit {
                report.add_omission(format!(
                    "{title} has a size limit, so the restored messages displace live ones"
                ));
            }
        }
        Ok(())
    }

    /// The extract has chosen its batches for the archived limit.
    fn check_batch_limit(&self) -> Result<()> {
        let setting = &self.live["settings"][MAX_BATCH_SETTING];
        let limit = setting.as_str().and_then(|text| text.parse::<usize>().ok());
        let needed = self.sizes.largest_batch_bytes;
        ensure!(
            *setting == self.archived["settings"][MAX_BATCH_SETTING]
                || limit.is_none_or(|limit| needed <= limit),
            "the {MAX_BATCH_SETTING} of {} is below the largest batch of {needed} bytes; raise it",
            self.restore.title()
        );
        Ok(())
    }

    /// Fails if a storage limit would reject messages even after the purge.
    async fn check_storage_limits(&self) -> Result<()> {
        let list = self.restore.job.live.find::<StorageLimitList>(&STORAGE_LIMITS.into()).await?;
        let purged_bytes =
            number(self.live, "/stats/bytes") + partition_bytes(self.live).values().sum::<u64>();
        for limit in list.unwrap_or_default().storage_limits {
            let needed = limit.used_bytes.saturating_sub(purged_bytes) + self.sizes.total_bytes();
            ensure!(
                !limit.covers(self.restore.target) || needed <= limit.bytes,
                "the storage limit {:?} is too small for the archived messages; raise it to at least \
                 {needed} bytes",
                limit.prefix
            );
        }
        Ok(())
    }
}
