//! Validates the size and the entry ids of a batch request.

use std::collections::BTreeSet;

use super::error::{Code, Fault};

/// Maximum number of entries in a batch.
pub(crate) const MAX_BATCH: usize = 10;
/// Maximum length of an entry id.
const MAX_ID: usize = 80;

/// Checks that a batch has 1 to 10 entries with valid, distinct ids.
pub(crate) fn check_batch<'a>(ids: impl ExactSizeIterator<Item = &'a str>) -> Result<(), Fault> {
    let count = ids.len();
    if count == 0 {
        let message = "There should be at least one entry in the request.";
        return Err(Fault::new(Code::EmptyBatchRequest, message));
    }
    if count > MAX_BATCH {
        let message = format!(
            "Maximum number of entries per request are {MAX_BATCH}. You have sent {count}."
        );
        return Err(Fault::new(Code::TooManyEntriesInBatchRequest, message));
    }
    let mut seen = BTreeSet::new();
    for id in ids {
        let is_allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_');
        if !(1..=MAX_ID).contains(&id.len()) || !id.bytes().all(is_allowed) {
            let message = "A batch entry id can only contain alphanumeric characters, hyphens and \
                           underscores. It can be at most 80 letters long.";
            return Err(Fault::new(Code::InvalidBatchEntryId, message));
        }
        if !seen.insert(id) {
            return Err(Fault::new(Code::BatchEntryIdsNotDistinct, format!("Id {id} repeated.")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(ids: &[&str]) -> Option<Code> {
        check_batch(ids.iter().copied()).err().map(|fault| fault.code)
    }

    #[test]
    fn batch_requires_one_to_ten_distinct_valid_ids() {
        assert_eq!(check(&["a", "B-_9"]), None);
        assert_eq!(check(&[]), Some(Code::EmptyBatchRequest));
        assert_eq!(check(&["a"; 11]), Some(Code::TooManyEntriesInBatchRequest));
        assert_eq!(check(&["a", "b", "a"]), Some(Code::BatchEntryIdsNotDistinct));
        for bad in ["", "a b", "ä", &"a".repeat(81)] {
            assert_eq!(check(&["ok", bad]), Some(Code::InvalidBatchEntryId), "{bad}");
        }
    }
}
