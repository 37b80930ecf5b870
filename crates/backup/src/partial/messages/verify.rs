//! Checks that a topic or queue has kept the messages that the broker has acknowledged.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use api::broker::{QUEUE, TOPIC};
use serde_json::Value;

use super::{Kind, MessageRestore, PartitionCopy, number};
use crate::commands::count;
use crate::partial::IfExists;
use crate::partial::report::Report;

impl MessageRestore<'_> {
    /// Adds the shortfalls of the copy to the report. `before` is the target before the copy.
    pub(super) async fn verify(
        &self,
        before: &Value,
        partitions: &BTreeMap<u32, PartitionCopy>,
        report: &mut Report,
    ) -> Result<()> {
        let after: Option<Value> = self.job.live.find(&self.path(TOPIC, QUEUE)?).await?;
        let after = after.context("the target was deleted during the restore")?;
        match self.kind {
            Kind::Queue => self.verify_queue(before, &after, report),
            // Compaction also moves the start of a partition, but loses no key.
            Kind::Topic if after["compact_by_key"] == true => (),
            Kind::Topic => self.verify_topic(partitions, report).await?,
        }
        Ok(())
    }

    fn verify_queue(&self, before: &Value, after: &Value, report: &mut Report) {
        let target = self.target;
        let increase = |counter| number(after, counter).saturating_sub(number(before, counter));
        let removed = increase("/stats/dropped") + increase("/stats/purged");
        if removed > 0 {
            report.add_shortfall(format!(
                "a limit or a purge has removed {} from queue {target:?} during the restore; \
                 restore under another name with --as",
                count(removed, "message")
            ));
        }
        if increase("/stats/sent") < report.restored {
            report.add_shortfall(format!(
                "queue {target:?} was deleted and created again during the restore; run the command \
                 again with --if-exists append"
            ));
        }
        let absent = report.unchanged.saturating_sub(number(before, "/stats/messages"));
        if absent == 0 {
            return;
        }
        let description = format!(
            "queue {target:?} no longer has {} that an earlier run restored, and ignores such \
             duplicates for 1 hour; to restore them again, use --if-exists replace or --as",
            count(absent, "message")
        );
        // Consumers can receive the messages of an interrupted run before a second run continues it.
        if self.job.if_exists == IfExists::Append && report.restored > 0 {
            report.warnings.push(description);
        } else {
            report.add_shortfall(description);
        }
    }

    async fn verify_topic(
        &self,
        partitions: &BTreeMap<u32, PartitionCopy>,
        report: &mut Report,
    ) -> Result<()> {
        let mut removed = 0;
        for (partition, copy) in partitions {
            let Some(start) = copy.start else { continue };
            let first = self.start_partition(*partition).await?.first;
            removed += first.saturating_sub(start).min(copy.messages);
        }
        if removed > 0 {
            report.add_shortfall(format!(
                "retention or a purge has removed {} from topic {:?}; raise its retention, and \
                 restore again",
                count(removed, "restored message"),
                self.target
            ));
        }
        Ok(())
    }
}
