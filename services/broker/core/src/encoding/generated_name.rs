//! The names of server-named queues: `NAMESPACE` `amq.gen-` `ID`, and optionally `.` `OWNER`.
//!
//! Clients expect such a name to start with `amq.gen-`, which can lie outside the prefixes of the
//! token that declares the queue. The name then ends with one of those prefixes, without the namespace.
//! Storage limits and redrives treat the queue as if it were under that prefix.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use messaging::ids::{InvalidExtendedName, Name};

const MARKER: &str = "amq.gen-";
/// The length of 128 random bits in base64.
const ID_BYTES: usize = 22;

/// The parts of a generated name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GeneratedName<'a> {
    pub(crate) namespace: &'a str,
    owner: Option<&'a str>,
}

impl<'a> GeneratedName<'a> {
    pub(crate) fn parse(name: &'a str) -> Option<Self> {
        // A virtual host may have the marker in its own name.
        name.rmatch_indices(MARKER).find_map(|(start, _)| Self::parse_at(name, start))
    }

    fn parse_at(name: &'a str, start: usize) -> Option<Self> {
        let (namespace, local) = name.split_at(start);
        let (id, rest) = local[MARKER.len()..].split_at_checked(ID_BYTES)?;
        let owner = if rest.is_empty() { None } else { Some(rest.strip_prefix('.')?) };
        let is_namespace = namespace.is_empty() || namespace.ends_with('.');
        (is_namespace && !id.contains('.')).then_some(Self { namespace, owner })
    }
}

/// Returns a new name. `owner_prefix` starts with `namespace`, and is shortened if it does not fit.
pub(crate) fn generate(
    namespace: &str,
    owner_prefix: Option<&str>,
) -> Result<Name, InvalidExtendedName> {
    let id = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 16]>());
    let mut name = format!("{namespace}{MARKER}{id}");
    if let Some(owner) = owner_prefix.and_then(|prefix| prefix.strip_prefix(namespace)) {
        name.push('.');
        let capacity = Name::MAX_EXTENDED_BYTES.saturating_sub(name.len());
        name.push_str(&owner[..owner.floor_char_boundary(capacity)]);
    }
    Name::extended(name)
}

/// Returns the token prefix that a generated name records.
pub(crate) fn owner_prefix(name: &str) -> Option<String> {
    let GeneratedName { namespace, owner } = GeneratedName::parse(name)?;
    Some([namespace, owner?].concat())
}

/// Returns the starts of the generated names that can belong to `prefix` without being under it.
pub(crate) fn starts_for(prefix: &str) -> impl Iterator<Item = String> {
    let ends = prefix.match_indices('.').map(|(dot, _)| dot + 1);
    std::iter::once(0).chain(ends).map(|end| [&prefix[..end], MARKER].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_name_records_owner_prefix() {
        for (namespace, prefix) in
            [("", "shop."), ("", "ü/"), ("a.b.", "a.b.c"), ("amq.gen-.", "amq.gen-.x")]
        {
            let name = generate(namespace, Some(prefix)).unwrap();
            assert_eq!(owner_prefix(name.as_str()).as_deref(), Some(prefix));
            assert!(starts_for(prefix).any(|start| name.as_str().starts_with(&start)));
            assert_eq!(owner_prefix(generate(namespace, None).unwrap().as_str()), None);
        }
        let long = "ü".repeat(200);
        let name = generate("", Some(&long)).unwrap();
        assert!(long.starts_with(&owner_prefix(name.as_str()).unwrap()));
    }

    #[test]
    fn name_that_only_resembles_generated_one_is_rejected() {
        let id = "x".repeat(ID_BYTES);
        for name in ["amq.gen-jobs", &format!("xamq.gen-{id}"), &format!("amq.gen-{id}x")] {
            assert_eq!(GeneratedName::parse(name), None, "{name}");
        }
    }
}
