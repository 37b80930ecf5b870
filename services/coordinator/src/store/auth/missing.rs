//! Names the narrowest permission that a denied client lacks, for the text of its 403.
//!
//! [`Denied::Forbidden`] has no fields and is the same on every member, so the text goes to the
//! request's scope instead. While the log is applied there is no such scope, and the text is dropped.

use super::super::ids::KeyRange;
use super::{Access, Denied, Identity};

/// The prefix of Quartet's own keys, which a token without prefixes may not write.
const INTERNAL: &[u8] = b"quartet/";

const MAX_SHOWN_BYTES: usize = 200;

/// A permission that a request needs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Needed<'a> {
    Keys(Access, &'a KeyRange),
    /// The keys of a lease, which are not named because the client may be unable to read them.
    LeaseKeys(Access),
    Root,
}

impl Needed<'_> {
    /// Records this as the permission that `identity` lacks, if that is the reason for `denied`.
    #[cold]
    pub(super) fn explain(self, identity: Identity<'_>, denied: Denied) -> Denied {
        let text = match identity {
            _ if denied != Denied::Forbidden => return denied,
            Identity::Granted(granted) => format!(
                "token `{}` lacks {}; an operator can grant it in the tokens file",
                granted.name,
                self.role()
            ),
            Identity::User(name) => format!("user `{name}` lacks {}", self.permission()),
            Identity::Unlimited | Identity::Anonymous => return denied,
        };
        chassis::auth::set_missing_permission(text);
        denied
    }

    /// The permission in the terms of the tokens file.
    fn role(self) -> String {
        match self {
            Self::Keys(Access::Write, range) if range.start().starts_with(INTERNAL) => {
                format!("the role `write` with the prefix `{}`", shown(range.start()))
            }
            Self::Keys(Access::Write, range) if range.contains(INTERNAL) => format!(
                "the role `write` for {}, or the role `admin` if Quartet's own keys under `quartet/` \
                 are meant too",
                keys(range)
            ),
            Self::Keys(access, range) => format!("the role `{}` for {}", name(access), keys(range)),
            Self::LeaseKeys(access) => {
                format!("the role `{}` for every key of the lease", name(access))
            }
            Self::Root => "the role `admin` without a prefix restriction".to_owned(),
        }
    }

    /// The permission in the terms of etcd's roles.
    fn permission(self) -> String {
        match self {
            Self::Keys(access, range) => format!("{} permission for {}", name(access), keys(range)),
            Self::LeaseKeys(access) => {
                format!("{} permission for every key of the lease", name(access))
            }
            Self::Root => "the role `root`".to_owned(),
        }
    }
}

const fn name(access: Access) -> &'static str {
    match access {
        Access::Read => "read",
        Access::Write => "write",
    }
}

fn shown(key: &[u8]) -> String {
    String::from_utf8_lossy(&key[..key.len().min(MAX_SHOWN_BYTES)]).into_owned()
}

fn keys(range: &KeyRange) -> String {
    let start = shown(range.start());
    match range {
        KeyRange::One(_) => format!("`{start}`"),
        _ if *range == KeyRange::all() => "all keys".to_owned(),
        _ if *range == KeyRange::prefix(range.start().clone()) => format!("the prefix `{start}`"),
        KeyRange::Between { end, .. } => format!("the keys from `{start}` to `{}`", shown(end)),
        KeyRange::From(_) => format!("the keys from `{start}`"),
    }
}
