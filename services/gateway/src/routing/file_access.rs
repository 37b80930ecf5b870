//! The directories that routes may publish.
//!
//! Access to the API or the coordinator must not give access to the gateway's keys and tokens. A stored
//! route therefore serves only directories within the `file_roots` of the routes file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(Debug, Default)]
pub(crate) struct FileAccess {
    pub(super) file_roots: Vec<PathBuf>,
    /// The `files.root` of each route in the routes file, which needs no permission.
    pub(super) own_roots: BTreeMap<String, String>,
}

impl FileAccess {
    /// Returns `root` without symbolic links, if it exists and `route` may publish it. The result is not
    /// cached, because deployments switch such links.
    pub(crate) fn resolve(&self, route: &str, root: &str) -> Option<PathBuf> {
        let resolved = Path::new(root).canonicalize().ok()?;
        let is_own = self.own_roots.get(route).is_some_and(|own| own == root);
        let mut allowed = self.file_roots.iter().filter_map(|path| path.canonicalize().ok());
        (is_own || allowed.any(|allowed| resolved.starts_with(allowed))).then_some(resolved)
    }
}
