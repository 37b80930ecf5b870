//! The record that a data directory has held data that older releases would misread.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use chassis::problem::chain;
use mutex::{Mutex, MutexGuard};
use storage::data_dir::{DataDirError, Manifest};

/// Set once this node has a log entry or a state with element records, and never cleared. On disk it
/// is the version of the manifest, which makes older releases reject the directory. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ElementMarker(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    is_set: AtomicBool,
    /// The log has had a [part](crate::log::parts) of a write, an [edit](crate::log::edits) or a member
    /// list.
    requires_0_4: AtomicBool,
    /// Serializes the writes of the manifest, so that none lowers its version again.
    manifest_lock: Mutex<()>,
}

impl ElementMarker {
    pub(crate) fn new(dir: PathBuf, manifest: &Manifest) -> Self {
        let is_set = manifest.requires_release_0_3().into();
        let requires_0_4 = manifest.requires_release_0_4().into();
        Self(Arc::new(Shared { dir, is_set, requires_0_4, manifest_lock: Mutex::default() }))
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.is_set.load(SeqCst)
    }

    /// Returns the oldest release that opens the directory, unless every release does.
    pub(super) fn min_release(&self) -> Option<&'static str> {
        if self.0.requires_0_4.load(SeqCst) {
            return Some("0.4.0");
        }
        self.is_set().then_some("0.3.0")
    }

    /// Sets the marker. The first call blocks on the disk. If the write fails, as on a full disk, the
    /// next update of the manifest repeats it.
    pub(crate) fn set(&self) {
        if self.0.is_set.swap(true, SeqCst) {
            return;
        }
        tracing::info!(
            "the store has large collections or streams; releases before 0.3.0 can no longer join \
             the group or open this data directory"
        );
        if let Err(error) = self.update_manifest() {
            tracing::warn!(error = chain(&error), "cannot update the manifest");
        }
    }

    /// Like [`Self::set`], for a log that is about to get a part, an edit or a member list.
    pub(crate) fn set_release_0_4(&self) {
        if self.0.requires_0_4.swap(true, SeqCst) {
            return;
        }
        self.0.is_set.store(true, SeqCst);
        tracing::info!(
            "the log has a member list, page edits or a write that spans entries; releases before \
             0.4.0 cannot open this data directory"
        );
        if let Err(error) = self.update_manifest() {
            tracing::warn!(error = chain(&error), "cannot update the manifest");
        }
    }

    /// Returns whether `manifest` has the version that the marker requires.
    pub(crate) fn is_recorded_in(&self, manifest: &Manifest) -> bool {
        self.is_set() == manifest.requires_release_0_3()
            && self.0.requires_0_4.load(SeqCst) == manifest.requires_release_0_4()
    }

    /// Writes `manifest` durably, with the version that the marker requires.
    pub(crate) fn store(&self, manifest: &mut Manifest) -> Result<(), DataDirError> {
        let _writing = self.lock_manifest();
        self.store_locked(manifest)
    }

    fn store_locked(&self, manifest: &mut Manifest) -> Result<(), DataDirError> {
        // A manifest without an owner must stay adoptable.
        if self.0.requires_0_4.load(SeqCst) && !manifest.node.is_empty() {
            manifest.require_release_0_4();
        } else if self.is_set() {
            manifest.require_release_0_3();
        }
        manifest.store(&self.0.dir)
    }

    fn update_manifest(&self) -> Result<(), DataDirError> {
        let _writing = self.lock_manifest();
        let Some(mut manifest) = Manifest::load(&self.0.dir)? else { return Ok(()) };
        self.store_locked(&mut manifest)
    }

    fn lock_manifest(&self) -> MutexGuard<'_, ()> {
        self.0.manifest_lock.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_from_older_copy_of_manifest_keeps_marker() {
        let dir = tempfile::tempdir().unwrap();
        let stored = || Manifest::load(dir.path()).unwrap().unwrap();
        let mut manifest = Manifest::new("replica", "a");
        let marker = ElementMarker::new(dir.path().to_owned(), &manifest);
        marker.store(&mut manifest).unwrap();
        assert!(!stored().requires_release_0_3());

        marker.set();
        assert!(stored().requires_release_0_3());
        marker.store(&mut manifest).unwrap();
        assert!(ElementMarker::new(dir.path().to_owned(), &stored()).is_set());
    }
}
