//! Edits of a token file's text. They keep its comments, which include the SCRAM keys.

use anyhow::ensure;
use api::auth::latest::{TokenEntry, TokenFile};

use crate::token_secret;

/// Distinguishes a file without tokens from a truncated one.
const NO_TOKENS: &str = "# Without a token in this file, the services reject every token.\n";

/// Returns the entry of `token`, followed by its SCRAM keys.
pub(crate) fn entry(mut entry: TokenEntry, token: &str) -> anyhow::Result<String> {
    entry.sha256 = token_secret::hash(token);
    let scram_lines = token_secret::scram_lines(&entry.name, token);
    let mut addition = TokenFile::default();
    addition.tokens.push(entry);
    Ok(toml::to_string(&addition)? + &scram_lines)
}

/// Returns `text` without the entries and SCRAM keys of the tokens with these hashes.
///
/// Tokens with one name share a rate limit, so a limit in a removed entry moves to a remaining one.
pub(crate) fn remove(text: &str, hashes: &[String]) -> anyhow::Result<String> {
    let is_removed = |hash: &str| hashes.iter().any(|other| other.eq_ignore_ascii_case(hash));
    let original: TokenFile = toml::from_str(text)?;
    let mut expected = original.clone();
    expected.tokens.retain(|entry| !is_removed(&entry.sha256));
    let mut inherited = inherit_limits(&original.tokens, &mut expected.tokens)?.into_iter();
    let mut entries = original.tokens.iter();
    let mut is_in_removed_entry = false;
    let mut result = String::new();
    for line in text.split_inclusive('\n') {
        let code = line.split('#').next().unwrap_or_default();
        let code = code.replace([' ', '\t', '\r', '\n', '"', '\''], "");
        let starts_entry = code == "[[token]]";
        if code.starts_with('[') {
            is_in_removed_entry =
                starts_entry && entries.next().is_some_and(|entry| is_removed(&entry.sha256));
        }
        let is_kept = match scram::KeyLine::parse(line) {
            Some(keys) => !is_removed(keys.token_hash),
            None => !is_in_removed_entry || line.trim_start().starts_with('#'),
        };
        if is_kept {
            result.push_str(line);
        }
        if is_kept && starts_entry {
            result.push_str(&inherited.next().unwrap_or_default());
        }
    }
    ensure!(
        toml::from_str::<TokenFile>(&result).is_ok_and(|file| file == expected),
        "its entries are not plain [[token]] tables; delete the entry in an editor"
    );
    Ok(if result.trim().is_empty() { NO_TOKENS.to_owned() } else { result })
}

/// Gives the remaining entries the limits that their names would lose. Returns the new lines of each.
fn inherit_limits(
    original: &[TokenEntry],
    remaining: &mut [TokenEntry],
) -> anyhow::Result<Vec<String>> {
    let mut additions = Vec::new();
    for index in 0..remaining.len() {
        let name = &remaining[index].name;
        let kept = merged_limits(remaining, name)?;
        let mut lost = merged_limits(original, name)?;
        for key in kept.keys() {
            lost.remove(key);
        }
        let lines = toml::to_string(&lost)?;
        remaining[index] = toml::from_str(&(toml::to_string(&remaining[index])? + &lines))?;
        additions.push(lines);
    }
    Ok(additions)
}

fn merged_limits(entries: &[TokenEntry], name: &str) -> anyhow::Result<toml::Table> {
    let mut limits = toml::Table::new();
    for entry in entries.iter().filter(|entry| entry.name == name) {
        let mut fields: toml::Table = toml::from_str(&toml::to_string(entry)?)?;
        for key in ["requests_per_second", "bytes_per_second", "burst_seconds"] {
            if let Some(value) = fields.remove(key) {
                limits.insert(key.to_owned(), value);
            }
        }
    }
    Ok(limits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_keeps_comments_and_rate_limits() {
        let text = "# billing\n[[ token ]] # old\nname = 'app'\nsha256 = 'AA'\nroles = [\n'read',\n]\n\
                    requests_per_second = 5\n# defaults\n[rate_limits.default]\nburst_seconds = 2\n\
                    [[token]]\nname = 'app'\nsha256 = 'bb'\nroles = ['read']";
        let expected = "# billing\n# defaults\n[rate_limits.default]\nburst_seconds = 2\n\
                        [[token]]\nrequests_per_second = 5\nname = 'app'\nsha256 = 'bb'\nroles = ['read']";
        for newline in ["\n", "\r\n"] {
            let result = remove(&text.replace('\n', newline), &["aa".to_owned()]).unwrap();
            assert_eq!(result.replace('\r', ""), expected);
        }
    }

    #[test]
    fn removal_of_last_token_leaves_comment_and_no_scram_keys() {
        let text = entry(TokenEntry::default(), "qt_a").unwrap();
        assert_eq!(remove(&text, &[token_secret::hash("qt_a")]).unwrap(), NO_TOKENS);
    }

    #[test]
    fn inline_entry_is_not_reported_as_removed() {
        let text = "token = [{ name = 'app', sha256 = 'aa', roles = ['read'] }]";
        assert!(remove(text, &["aa".to_owned()]).is_err());
    }
}
