//! Read-only access to the log of a stopped node, however damaged it is.
//!
//! A dry run of recovery yields the verdict that a start would reach. Independently of it,
//! [`OfflineLog::groups`] finds every entry record in the files, including those of incomplete
//! batches and those that were compacted but not overwritten yet.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use consensus::{Entry, EntryKind, GroupId, Index, Term};

use super::records::Records;
use crate::config::Config;
use crate::error::{Fault, OpenError};
use crate::file_system::{File, FileSystem as _, ReadOnlyFileSystem};
use crate::types::GroupState;
use crate::wal::format::{
    HEADERS_LEN, Kind, RECORD_HEADER, RecordHeader, SegmentHeader, Trailer, cold_file_name,
    hot_file_name,
};
use crate::wal::index::state::OpenFile;
use crate::wal::log::Log;
use crate::wal::recovery::OnLoss;
use crate::wal::recovery::files::{Files, io_error};
use crate::wal::source::{FileSource, Source as _, for_each_sector};

/// A verified log. It holds the directory lock.
pub struct OfflineLog {
    log: Log,
    files: Files,
    damage: Vec<Fault>,
    has_lost_writes: bool,
    has_entries: bool,
}

/// The entries of one group that are still on disk. Each takes about 100 bytes of memory.
#[derive(Default)]
pub struct OfflineGroup {
    records: BTreeMap<Index, EntryRecord>,
    last: Index,
}

struct EntryRecord {
    file: Arc<dyn File>,
    at: u64,
    len: u32,
    crc: u32,
    term: Term,
    kind: EntryKind,
    is_intact: bool,
}

impl OfflineLog {
    /// Verifies every segment of the log in `dir`. Changes no file.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        let (log, recovery, loss) =
            Log::open_with(Arc::new(ReadOnlyFileSystem), dir, Config::default(), OnLoss::Record)?;
        let files = Files::list(&ReadOnlyFileSystem, dir)?;
        if !files.hot.contains(&log.active.number) {
            // The dry run did not create this segment.
            log.view.state_mut().segments.remove(&log.active.number);
        }
        super::verify::scrub(&log.view, &ReadOnlyFileSystem, &mut |_| true)
            .map_err(io_error("read", dir))?;
        let mut damage = recovery.damage;
        damage.extend(loss.get());
        damage.extend(recovery.faulty.into_iter().map(|(_, fault)| fault));
        damage.extend(log.view.damage.faults());
        damage.sort_by(|a, b| a.file.cmp(&b.file));
        damage.dedup_by(|a, b| a.file == b.file);
        let has_lost_writes = loss.get().is_some() || files.hot.is_empty();
        Ok(Self { log, files, damage, has_lost_writes, has_entries: false })
    }

    /// Returns one location in each damaged or missing segment. A torn tail is not damage.
    #[must_use]
    pub fn damage(&self) -> &[Fault] {
        &self.damage
    }

    /// Returns the state in which each group would start.
    #[must_use]
    pub fn states(&self) -> BTreeMap<GroupId, GroupState> {
        self.log.view.state().groups.iter().map(|(id, group)| (*id, group.state())).collect()
    }

    /// Returns true if any group may have had entries after its [last](OfflineGroup::last) one. Call
    /// it after [`groups`](Self::groups).
    #[must_use]
    pub fn may_lack_newest_writes(&self) -> bool {
        self.has_lost_writes
    }

    /// Returns true if the whole log is lost: its segments are missing, or none of them has a
    /// readable entry left. Call it after [`groups`](Self::groups).
    #[must_use]
    pub fn is_lost(&self) -> bool {
        let has_failed = self.has_lost_writes || !self.damage.is_empty();
        has_failed && !self.has_entries
    }

    /// Finds the entries of all groups, which may include removed groups.
    pub fn groups(&mut self) -> io::Result<BTreeMap<GroupId, OfflineGroup>> {
        let mut groups: BTreeMap<GroupId, OfflineGroup> = BTreeMap::new();
        let newest = self.files.hot.last().map(|number| hot_file_name(*number));
        let is_newest_damaged =
            self.damage.iter().any(|fault| Some(&fault.file) == newest.as_ref());
        let cold = self.files.cold.iter().map(|number| cold_file_name(*number));
        for name in cold.chain(self.files.hot.iter().map(|number| hot_file_name(*number))) {
            let has_gaps = self.scan(&name, &mut groups)?;
            self.has_lost_writes |= has_gaps && is_newest_damaged && Some(name) == newest;
        }
        self.has_entries = !groups.is_empty();
        let states = self.states();
        for (id, state) in &states {
            groups.entry(*id).or_default().last = state.last;
        }
        for (id, group) in &mut groups {
            // Later records were truncated or torn, unless recovery has missed them.
            let later = group.records.split_off(&group.last.next());
            let mut term = states.get(id).map_or(Term(0), |state| state.last_term);
            for (index, record) in later {
                if (is_newest_damaged || self.has_lost_writes) && record.term >= term {
                    group.last = index;
                    term = record.term;
                    group.records.insert(index, record);
                }
            }
        }
        Ok(groups)
    }

    /// Adds the entries of one segment. Returns true if it has unreadable record headers.
    fn scan(&self, name: &str, groups: &mut BTreeMap<GroupId, OfflineGroup>) -> io::Result<bool> {
        let path = self.log.dir.join(name);
        let file = ReadOnlyFileSystem.open(&path)?;
        let file = self.log.handles.adopt(path, file);
        let Some(salt) = find_salt(&file)? else { return Ok(true) };
        let open = OpenFile { file, salt };
        let mut records = Records::new(&open, HEADERS_LEN, u64::MAX)?;
        let mut expected = HEADERS_LEN;
        let mut has_gaps = false;
        while let Some((header, at)) = records.next_header()? {
            has_gaps |= at != expected;
            expected = records.at;
            let RecordHeader { len, payload_crc: crc, entry_kind: kind, .. } = header;
            let group = GroupId(header.group);
            let index = Index(header.index);
            let term = Term(header.term);
            let was_replaced = self.log.view.term(group, index).is_some_and(|live| live > term);
            if header.kind != Kind::Entry || was_replaced {
                continue;
            }
            let is_intact = records.payload(&header, at)?.is_some();
            let known = &mut groups.entry(group).or_default().records;
            // A higher term wins, then an intact copy, then the later record.
            if known
                .get(&index)
                .is_none_or(|earlier| (term, is_intact) >= (earlier.term, earlier.is_intact))
            {
                let file = Arc::clone(&open.file);
                known.insert(index, EntryRecord { file, at, len, crc, term, kind, is_intact });
            }
        }
        Ok(has_gaps)
    }
}

/// Reads the salt from the segment's header, or else derives it from a trailer.
fn find_salt(file: &Arc<dyn File>) -> io::Result<Option<u32>> {
    let mut source = FileSource::new(Arc::clone(file))?;
    if let Ok(header) = SegmentHeader::decode(source.get(0, HEADERS_LEN as usize)?) {
        return Ok(Some(header.salt));
    }
    let mut salt = None;
    for_each_sector(&mut source, HEADERS_LEN, |_, sector| {
        salt = salt.or_else(|| Trailer::salt_of(sector.last_chunk()?));
    })?;
    Ok(salt)
}

impl OfflineGroup {
    /// Returns the highest index that the group is known to have had.
    #[must_use]
    pub fn last(&self) -> Index {
        self.last
    }

    /// Iterates over the indexes from `from` on that have a record, intact or not.
    pub fn indexes(&self, from: Index) -> impl Iterator<Item = Index> + '_ {
        self.records.range(from..).map(|(index, _)| *index)
    }

    /// Returns true if the entry is on disk with a valid checksum.
    #[must_use]
    pub fn is_intact(&self, index: Index) -> bool {
        self.records.get(&index).is_some_and(|record| record.is_intact)
    }

    /// Reads an entry, or returns `None` if its header is lost. Its payload is corrupt unless it
    /// [is intact](Self::is_intact).
    pub fn read_unverified(&self, index: Index) -> io::Result<Option<Entry>> {
        let Some(record) = self.records.get(&index) else { return Ok(None) };
        let mut payload = vec![0; record.len as usize];
        record.file.read_at(&mut payload, record.at + RECORD_HEADER as u64)?;
        if record.is_intact && checksum::crc32c(&payload) != record.crc {
            let text =
                "two reads of the log differ; copy the directory to a healthy disk and retry";
            return Err(io::Error::other(text));
        }
        Ok(Some(Entry { term: record.term, index, kind: record.kind, payload: payload.into() }))
    }
}
