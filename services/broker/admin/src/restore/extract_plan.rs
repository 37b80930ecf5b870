//! Selects the groups that the extract of one topic or queue needs.
//!
//! A first run of `restore --extract` reads only the catalog, and names the parts of the base that hold the
//! messages of those groups. The input of the second run lacks the other reusable parts.

use std::io::Read;
use std::path::Path;

use archive::extract::{ExtractWriter, Item, Part, read_request};
use archive::partial::{Detail, ReplayPlan};
use archive::{Replay, Target};
use broker_core::backup::continuous::{SERVICE, part_prefix};
use broker_core::directory::is_coordinator_topic;
use messaging::catalog::Kind;

use super::RestoreError;
use super::archive_base::BaseReader;
use super::destination::Scope;

fn needs(part: &Part, kind: &Kind) -> bool {
    match (part, kind) {
        // Kafka's coordinators have the topic's offsets, and the outcomes of its transactions.
        (Part::Topic(wanted), Kind::Partition { topic, .. }) => {
            topic.as_str() == wanted.as_str() || is_coordinator_topic(topic.as_str())
        }
        // A retired queue had its former name when its group was created.
        (Part::Queue(wanted), Kind::Queue { name }) => match wanted.rsplit_once("@deleted-") {
            Some((former, _)) => name.as_str().starts_with(former),
            None => name.as_str() == wanted.as_str(),
        },
        _ => false,
    }
}

pub(super) fn scope(extract: &Path) -> Result<Scope, RestoreError> {
    let (part, _) = read_request(extract).map_err(RestoreError::Extract)?;
    Ok(Scope::Extract(Box::new(move |kind: &Kind| needs(&part, kind))))
}

pub(super) fn is_first_run(extract: &Path) -> Result<bool, RestoreError> {
    let (_, plan) = read_request(extract).map_err(RestoreError::Extract)?;
    Ok(plan.is_none())
}

/// Writes the plan of the second run to the extract.
pub(super) fn write(input: impl Read, extract: &Path) -> Result<(), RestoreError> {
    let (mut writer, part) = ExtractWriter::open(extract).map_err(RestoreError::Extract)?;
    let mut replay = Replay::open(input, SERVICE, Target::Latest)?;
    let (mut base, base_ms) = BaseReader::open(&mut replay)?;
    let (catalog, _) = base.read_catalog()?;
    let mut plan = ReplayPlan::default();
    for (id, placement) in catalog.groups() {
        if needs(&part, &placement.kind) {
            plan.part_prefixes.push(part_prefix(*id));
        }
    }
    writer.write(&Item::Detail(Detail::ReplayAgain(plan))).map_err(RestoreError::Extract)?;
    writer.finish(base_ms).map_err(RestoreError::Extract)
}
