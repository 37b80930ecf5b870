//! Restores a key prefix by merging the archived keys with a listing of the live ones.
//!
//! The first pass only compares. The second compares again, and writes. A third deletes the extra keys, so
//! that a restore that fails has deleted none. Memory holds one page of the listing and one batch of writes.

mod consul;
mod coordinator;
mod replica;

use std::collections::{HashMap, VecDeque};

use anyhow::{Result, ensure};
use archive::extract::{Item, KeyRecord};
use archive::partial::Detail;
use bytes::Bytes;
use client::http::Query;
use futures_util::future::try_join_all;

use self::coordinator::Leases;
use super::report::{Report, printable};
use super::{IfExists, Job};
use crate::clock;
use crate::commands::count;
use crate::progress::Progress;
use crate::service::Service;

/// The start of the keys of the Redis databases 1 to 15.
const DATABASE_PREFIX: &[u8] = b"\xFFdb";
const PAGE_LEN: usize = 256;
/// Limits of a batch of writes, which fits into a coordinator's transaction with its default limits.
const BATCH_LEN: usize = 64;
const BATCH_BYTES: usize = 512 << 10;
/// Two expiry times that differ by no more are equal, because each node converts them with its clock.
const EXPIRY_TOLERANCE_MS: u64 = 2_000;

/// Returns the prefix under which the REST API has the keys with `prefix` of a Redis database.
pub(super) fn stored_prefix(database: Option<u8>, prefix: &[u8]) -> Bytes {
    match database {
        None | Some(0) => Bytes::copy_from_slice(prefix),
        Some(number) => [DATABASE_PREFIX, format!("{number}/").as_bytes(), prefix].concat().into(),
    }
}

/// A key of the live cluster.
struct LiveKey {
    record: KeyRecord,
    /// Its version or revision.
    version: String,
    /// `None` unless the key is Consul's, and the token may read its flags.
    consul_flags: Option<u64>,
}

struct LivePage {
    keys: Vec<LiveKey>,
    cursor: Option<String>,
}

/// A write whose condition does not hold is omitted, so that it never undoes a concurrent one.
enum KeyWrite {
    Put(KeyPut),
    /// Deletes a key if it still has the listed version.
    Delete(LiveKey),
}

struct KeyPut {
    /// It has the key of the target.
    record: KeyRecord,
    /// The position of the key's elements in the extract.
    elements_at: u64,
    /// If false, the key must be absent.
    overwrites: bool,
    /// Consul's flags, if the key needs other ones than it has.
    consul_flags: Option<u64>,
}

impl KeyWrite {
    const fn record(&self) -> &KeyRecord {
        match self {
            Self::Put(KeyPut { record, .. }) | Self::Delete(LiveKey { record, .. }) => record,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Compare,
    Write,
    Delete,
}

pub(super) struct KeyRestore<'a> {
    pub(super) job: Job<'a>,
    pub(super) source: Bytes,
    pub(super) target: Bytes,
    /// Omits the keys of the Redis databases 1 to 15.
    pub(super) only_first_database: bool,
    pub(super) deletes_extra: bool,
}

impl KeyRestore<'_> {
    pub(super) async fn run(&self) -> Result<Report> {
        let mut plan = Box::pin(Pass::new(self, Phase::Compare).run()).await?;
        let hint = plan.warnings.iter().find(|text| !plan.omissions.contains(text)).map_or(
            "`quartet backup operations` shows the time before a deletion, for --until",
            String::as_str,
        );
        ensure!(
            plan.archived > 0,
            "the archive has no key with the prefix {:?} at {}; {hint}",
            plan.source,
            clock::format_time(self.job.extract.time_ms)
        );
        if plan.conflicts > 0 && self.job.if_exists == IfExists::Fail {
            plan.refusal = Some(format!(
                "the live cluster has other values for {}; pass --if-exists skip or replace, or \
                 restore under another prefix with --as",
                count(plan.conflicts, "key")
            ));
        }
        if !plan.approve() || self.job.is_dry_run {
            return Ok(plan);
        }
        let mut report = Box::pin(Pass::new(self, Phase::Write).run()).await?;
        if self.deletes_extra && report.extra > 0 {
            let deletion = Box::pin(Pass::new(self, Phase::Delete).run()).await?;
            report.deleted = deletion.deleted;
            for warning in deletion.warnings {
                if !report.warnings.contains(&warning) {
                    report.warnings.push(warning);
                }
            }
        }
        Ok(report)
    }

    fn omits(&self, key: &[u8]) -> bool {
        if self.job.service == Service::Replica {
            return self.only_first_database && key.starts_with(DATABASE_PREFIX);
        }
        // Consul's flags are restored with their keys.
        self.source == self.target
            && consul::VALUE_PREFIX.as_bytes().starts_with(&self.source)
            && key.starts_with(consul::ATTRIBUTES_PREFIX.as_bytes())
    }

    async fn list(&self, cursor: Option<&str>) -> Result<LivePage> {
        let query = Query::new().bytes("prefix", &self.target).with("limit", PAGE_LEN);
        let query = query.maybe("cursor", cursor);
        match self.job.service {
            Service::Replica => replica::list(self.job.live, query).await,
            _ => coordinator::list(self.job.live, query).await,
        }
    }

    async fn is_unchanged(&self, put: &KeyPut, live: &LiveKey) -> Result<bool> {
        let has_other_flags = put.consul_flags.is_some() && live.consul_flags.is_some();
        let live = &live.record;
        let archived = &put.record;
        let has_same_expiry = match (archived.expires_at_ms, live.expires_at_ms) {
            (Some(own), Some(other)) => own.abs_diff(other) <= EXPIRY_TOLERANCE_MS,
            (own, other) => own == other,
        };
        if !has_same_expiry
            || has_other_flags
            || archived.lease_id.is_some() != live.lease_id.is_some()
        {
            return Ok(false);
        }
        if archived.is_header {
            return replica::has_same_collection(self.job, put).await;
        }
        Ok(archived.value == live.value && archived.content_type == live.content_type)
    }
}

/// One pass over the archived and the live keys.
struct Pass<'a> {
    restore: &'a KeyRestore<'a>,
    phase: Phase,
    report: Report,
    page: VecDeque<LiveKey>,
    cursor: Option<String>,
    has_listed_all: bool,
    writes: Vec<KeyWrite>,
    write_bytes: usize,
    leased: u64,
    leases: Leases,
    /// Consul's flags of the next archived key.
    next_flags: Option<u64>,
    /// The result of the check whether the token may set flags.
    may_set_flags: Option<bool>,
    /// The restored keys whose flags cannot be set.
    omitted_flags: u64,
    /// The writes that were omitted because a client has written the key since the comparison.
    overtaken: u64,
    /// One of those writes was the put of an archived key.
    has_omitted_put: bool,
}

impl<'a> Pass<'a> {
    fn new(restore: &'a KeyRestore<'a>, phase: Phase) -> Self {
        let source = printable(&restore.source);
        let target = printable(&restore.target);
        Self {
            restore,
            phase,
            report: restore.job.report("prefix", source, target),
            page: VecDeque::new(),
            cursor: None,
            has_listed_all: false,
            writes: Vec::new(),
            write_bytes: 0,
            leased: 0,
            leases: Leases {
                reuses_archived: restore.source == restore.target,
                granted: HashMap::new(),
            },
            next_flags: None,
            may_set_flags: None,
            omitted_flags: 0,
            overtaken: 0,
            has_omitted_put: false,
        }
    }

    async fn run(mut self) -> Result<Report> {
        let extract = self.restore.job.extract;
        let action = match self.phase {
            Phase::Compare => "comparing",
            Phase::Write => "copying",
            Phase::Delete => "deleting",
        };
        let mut progress = Progress::new(action, extract.size_bytes);
        let mut items = extract.items()?;
        let mut previous_position = 0;
        while let Some(item) = items.next()? {
            let position = items.position()?;
            match item {
                Item::Key(record) if !self.restore.omits(&record.key) => {
                    self.add_archived(record, position).await?;
                }
                Item::Detail(Detail::ConsulFlags(flags)) => self.next_flags = Some(flags),
                Item::Warning(warning) => self.report.warnings.push(warning),
                Item::Omission(omission) => self.report.add_omission(omission),
                _ => (),
            }
            progress.advance(position - previous_position);
            previous_position = position;
        }
        self.take_live(None).await?;
        self.flush().await?;
        if self.leased > 0 {
            self.report.warnings.push(format!(
                "{} had a lease; if that has ended or the key is renamed, the key gets a new lease \
                 with the time that was left, which no client renews",
                count(self.leased, "key")
            ));
        }
        if self.omitted_flags > 0 {
            self.report.add_omission(format!(
                "the Consul flags of {} are omitted; they need a target below {}, and a token \
                 that may read and write {}",
                count(self.omitted_flags, "key"),
                consul::VALUE_PREFIX,
                consul::ATTRIBUTES_PREFIX
            ));
        }
        if self.overtaken > 0 {
            let keys = count(self.overtaken, "key");
            let kept = format!("kept {keys} that clients wrote during the restore");
            if self.restore.job.if_exists == IfExists::Fail && self.has_omitted_put {
                self.report.add_shortfall(format!("{kept}; pass --if-exists skip or replace"));
            } else {
                self.report.warnings.push(kept);
            }
        }
        Ok(self.report)
    }

    async fn add_archived(&mut self, mut record: KeyRecord, elements_at: u64) -> Result<()> {
        let KeyRestore { job, source, target, .. } = self.restore;
        self.report.archived += 1;
        self.report.bytes += (record.key.len() + record.value.len()) as u64;
        let element_bytes =
            if record.is_header { replica::element_bytes(job.extract, elements_at)? } else { 0 };
        self.report.bytes += element_bytes;
        let archived_key = std::mem::take(&mut record.key);
        record.key = [target, &archived_key[source.len()..]].concat().into();
        let max_bytes = match job.service {
            Service::Replica => api::replica::MAX_KEY_BYTES,
            _ => api::coordinator::MAX_KEY_BYTES,
        };
        ensure!(
            (1..=max_bytes).contains(&record.key.len()),
            "the key {:?} would have {} bytes, but must have 1 to {max_bytes}",
            printable(&archived_key),
            record.key.len()
        );
        let live = self.take_live(Some(&record.key)).await?;
        if self.phase == Phase::Delete {
            return Ok(());
        }
        let live_flags = live.as_ref().and_then(|live| live.consul_flags).unwrap_or_default();
        let consul_flags = self.next_flags.take().filter(|flags| *flags != live_flags);
        if record.expires_at_ms.is_some_and(|at_ms| at_ms <= clock::now_ms()) {
            self.report.expired += 1;
            return Ok(());
        }
        let overwrites = job.if_exists == IfExists::Replace;
        let put = KeyPut { record, elements_at, overwrites, consul_flags };
        if let Some(live) = live {
            if self.restore.is_unchanged(&put, &live).await? {
                self.report.unchanged += 1;
                return Ok(());
            }
            self.report.add_conflicting_key(&put.record.key);
            // The comparison has found no conflict, so a client has written the key since.
            if self.phase == Phase::Write && job.if_exists == IfExists::Fail {
                self.overtaken += 1;
                self.has_omitted_put = true;
            }
            if !put.overwrites {
                return Ok(());
            }
        }
        self.leased += u64::from(put.record.lease_id.is_some());
        self.report.restored += 1;
        if self.phase == Phase::Compare && put.consul_flags.is_some() {
            self.check_flags(&put.record.key).await?;
        }
        self.push(KeyWrite::Put(put)).await?;
        // The writes of a batch are concurrent, and only one may hold a large element in memory.
        if element_bytes > api::replica::MAX_VALUE_BYTES as u64 {
            self.flush().await?;
        }
        Ok(())
    }

    /// Counts a key whose flags the write would omit.
    async fn check_flags(&mut self, key: &[u8]) -> Result<()> {
        let is_consul_key = consul::is_value_key(key);
        if is_consul_key && self.may_set_flags.is_none() {
            self.may_set_flags = Some(consul::may_set_flags(self.restore.job.live, key).await?);
        }
        self.omitted_flags += u64::from(!is_consul_key || self.may_set_flags == Some(false));
        Ok(())
    }

    /// Handles the live keys before `key` as extra ones, and returns the live key with that name.
    async fn take_live(&mut self, key: Option<&Bytes>) -> Result<Option<LiveKey>> {
        loop {
            while self.page.is_empty() && !self.has_listed_all {
                let LivePage { keys, cursor } = self.restore.list(self.cursor.as_deref()).await?;
                self.page = keys.into();
                self.has_listed_all = cursor.is_none();
                self.cursor = cursor;
            }
            let is_due = |live: &mut LiveKey| key.is_none_or(|key| live.record.key <= *key);
            let Some(live) = self.page.pop_front_if(is_due) else { return Ok(None) };
            if Some(&live.record.key) == key {
                return Ok(Some(live));
            }
            if self.restore.omits(&live.record.key) {
                continue;
            }
            self.report.extra += 1;
            if self.restore.deletes_extra && self.phase != Phase::Write {
                self.report.deleted += 1;
                self.push(KeyWrite::Delete(live)).await?;
            }
        }
    }

    async fn push(&mut self, write: KeyWrite) -> Result<()> {
        if self.phase == Phase::Compare {
            return Ok(());
        }
        // A transaction has each key twice.
        let bytes = 2 * write.record().key.len() + write.record().value.len();
        if self.writes.len() >= BATCH_LEN || self.write_bytes + bytes > BATCH_BYTES {
            self.flush().await?;
        }
        self.write_bytes += bytes;
        self.writes.push(write);
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        let writes = std::mem::take(&mut self.writes);
        self.write_bytes = 0;
        if writes.is_empty() {
            return Ok(());
        }
        let job = self.restore.job;
        let applied = match job.service {
            Service::Replica => replica::write(job, &writes).await?,
            _ => coordinator::write(job.live, &writes, &mut self.leases).await?,
        };
        let mut flag_writes = Vec::new();
        for (write, is_applied) in writes.iter().zip(&applied) {
            if let KeyWrite::Put(KeyPut { record, consul_flags: Some(flags), .. }) = write
                && *is_applied
            {
                flag_writes.push(consul::set_flags(job.live, &record.key, *flags));
            }
        }
        for is_set in try_join_all(flag_writes).await? {
            self.omitted_flags += u64::from(!is_set);
        }
        for (write, _) in writes.iter().zip(applied).filter(|(_, is_applied)| !is_applied) {
            self.overtaken += 1;
            match write {
                KeyWrite::Put(_) => {
                    self.report.restored -= 1;
                    self.has_omitted_put = true;
                }
                KeyWrite::Delete(_) => self.report.deleted -= 1,
            }
        }
        Ok(())
    }
}
