//! Compares the names of options regardless of their spelling.

/// The last words of a name that are its unit.
const UNITS: [&str; 6] = ["ms", "millis", "s", "sec", "secs", "seconds"];

/// The length from which a name is still recognizable with one wrong letter, and with two.
const MIN_LETTERS_FOR_ONE_EDIT: usize = 5;
const MIN_LETTERS_FOR_TWO_EDITS: usize = 9;

/// Splits a name into lowercase words, so that `dry_run`, `dry-run` and `dryRun` are equal.
pub(super) fn words(name: &str) -> Vec<String> {
    let mut separated = String::with_capacity(name.len());
    let mut follows_lowercase = false;
    for letter in name.chars() {
        if follows_lowercase && letter.is_ascii_uppercase() {
            separated.push('_');
        }
        follows_lowercase = letter.is_ascii_lowercase();
        separated.push(letter.to_ascii_lowercase());
    }
    separated.split(['_', '-']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// Returns true if `name` is probably a typo of `option`, or `option` with another unit.
pub(super) fn is_misspelling(name: &str, option: &str) -> bool {
    // This also bounds the time of the comparison.
    if name.starts_with('_') || name.len() > option.len() + MIN_LETTERS_FOR_TWO_EDITS {
        return false;
    }
    let name = words(name);
    let option = words(option);
    without_unit(&name) == without_unit(&option) || is_typo(&name.concat(), &option.concat())
}

fn without_unit(words: &[String]) -> &[String] {
    match words.split_last() {
        Some((last, stem)) if UNITS.contains(&last.as_str()) => stem,
        _ => words,
    }
}

fn is_typo(name: &str, option: &str) -> bool {
    let edits = strsim::damerau_levenshtein(name, option);
    if option.len() >= MIN_LETTERS_FOR_TWO_EDITS {
        return edits <= 2;
    }
    if option.len() >= MIN_LETTERS_FOR_ONE_EDIT {
        return edits <= 1;
    }
    // Another letter in a short name makes another word, as `tab` is for `tag`.
    let is_plural = name.strip_suffix('s') == Some(option);
    let is_transposed = edits == 1 && strsim::levenshtein(name, option) == 2;
    is_plural || is_transposed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spelling_variants_have_same_words() {
        for name in ["dry_run", "dry-run", "dryRun", "DryRun", "DRY_RUN"] {
            assert_eq!(words(name), ["dry", "run"], "{name}");
        }
    }

    #[test]
    fn typos_and_other_units_are_misspellings() {
        for (name, option) in [
            ("akc", "ack"),
            ("acks", "ack"),
            ("ACK", "ack"),
            ("leese", "lease"),
            ("consistancy", "consistency"),
            ("keysOnly", "keys_only"),
            ("wait", "wait_seconds"),
            ("wait_ms", "wait_seconds"),
        ] {
            assert!(is_misspelling(name, option), "{name}");
        }
    }

    #[test]
    fn cache_busters_and_other_words_are_not_misspellings() {
        for name in ["", "_", "_limit", "t", "ts", "v", "tab", "time", "nocache", "1700000000"] {
            for option in ["ack", "at", "by", "tag", "limit", "lease", "wait_seconds"] {
                assert!(!is_misspelling(name, option), "{name} for {option}");
            }
        }
    }
}
