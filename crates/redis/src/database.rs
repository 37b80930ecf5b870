//! The prefixes that place the keys of the Redis databases among those of the REST API.

/// The keys of databases other than 0 start with this. No token's prefix does, since it is not text.
pub(crate) const OTHER_DATABASES: &[u8] = b"\xffdb";

/// Returns the prefix that the keys of a database have in the REST API.
#[must_use]
pub fn database_prefix(database: u8) -> Vec<u8> {
    match database {
        0 => Vec::new(),
        number => [OTHER_DATABASES, itoa::Buffer::new().format(number).as_bytes(), b"/"].concat(),
    }
}

/// Returns the database that has a key of the REST API, or `None` if no command can reach the key.
#[must_use]
pub fn database_of(key: &[u8]) -> Option<u8> {
    match key.strip_prefix(OTHER_DATABASES) {
        None => Some(0),
        Some([digit @ b'1'..=b'9', b'/', ..]) => Some(digit - b'0'),
        Some([b'1', digit @ b'0'..=b'9', b'/', ..]) => {
            Some(10 + (digit - b'0')).filter(|number| *number < crate::DATABASES)
        }
        Some(_) => None,
    }
}
