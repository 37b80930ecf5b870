//! The names of the files of an archive. Retention deletes only files whose names parse.

/// A text file that identifies the archive.
pub(crate) const MARKER: &str = "quartet-archive";
/// The folder of the manifests, one for each set.
pub(crate) const SETS: &str = "sets";
/// The folder with one subfolder for each upload of a base.
pub(crate) const BASES: &str = "bases";
/// The folder with one subfolder of changes for each set.
pub(crate) const CHANGES: &str = "changes";
pub(crate) const LEASES: &str = "leases";
/// The file in a folder of changes that has the newest checkpoint.
pub(crate) const HEAD: &str = "head";

/// A kind of name that consists of a number and a suffix.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Numbered(&'static str);

pub(crate) const MANIFEST: Numbered = Numbered(".manifest");
pub(crate) const CHUNK: Numbered = Numbered(".chunk");
pub(crate) const BATCH: Numbered = Numbered(".batch");
pub(crate) const SET_FOLDER: Numbered = Numbered("");

impl Numbered {
    pub(crate) fn name(self, number: u64) -> String {
        format!("{number:010}{}", self.0)
    }

    pub(crate) fn parse(self, name: &str) -> Option<u64> {
        let number = name.strip_suffix(self.0)?.parse().ok()?;
        (self.name(number) == name).then_some(number)
    }
}

pub(crate) fn manifest(set: u64) -> String {
    format!("{SETS}/{}", MANIFEST.name(set))
}

pub(crate) fn upload_folder(upload: &str) -> String {
    format!("{BASES}/{upload}")
}

pub(crate) fn chunk(upload: &str, number: u64) -> String {
    format!("{}/{}", upload_folder(upload), CHUNK.name(number))
}

pub(crate) fn changes_folder(set: u64) -> String {
    format!("{CHANGES}/{}", SET_FOLDER.name(set))
}

pub(crate) fn batch(set: u64, sequence: u64) -> String {
    format!("{}/{}", changes_folder(set), BATCH.name(sequence))
}

pub(crate) fn head(set: u64) -> String {
    format!("{}/{HEAD}", changes_folder(set))
}

pub(crate) fn lease(id: &str) -> String {
    format!("{LEASES}/{id}")
}

/// Generates the name of an upload or a lease: 32 hex digits.
pub(crate) fn random_id() -> String {
    client::idempotency_key()
}

pub(crate) fn is_random_id(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
