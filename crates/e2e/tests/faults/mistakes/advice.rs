//! Detects messages that advise the operator to destroy data.

const VERBS: [&str; 6] = ["clear", "delete", "empty", "erase", "remove", "wipe"];
const OBJECTS: [&str; 5] = ["data", "data_dir", "directories", "directory", "disk"];
/// After one of these words, a verb is negated or is an adjective, as in "an empty directory".
const NOT_IMPERATIVE: [&str; 10] =
    ["an", "cannot", "is", "never", "new", "not", "the", "this", "was", "with"];
/// Maximum distance in words between a verb and its object.
const REACH: usize = 3;

/// Panics if a line of `text` advises deleting or emptying data.
pub(super) fn assert_safe(node: &str, text: &str) {
    if let Some(line) = text.lines().find(|line| advises_deletion(line)) {
        panic!("{node} advises deleting data: {line}");
    }
}

fn advises_deletion(line: &str) -> bool {
    line.to_lowercase().split([';', ':', '.']).any(|clause| {
        let words = clause.split(|c: char| !c.is_alphanumeric() && c != '_');
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        (0..words.len()).any(|at| {
            let is_adjective = words[..at].ends_with(&["new", "or"])
                || words[..at].last().is_some_and(|word| NOT_IMPERATIVE.contains(word));
            let has_object = words[at + 1..].iter().take(REACH).any(|word| OBJECTS.contains(word));
            VERBS.contains(&words[at]) && !is_adjective && has_object
        })
    })
}

#[test]
fn advice_to_delete_data_is_detected() {
    for line in [
        "this node was removed; to bring it back, empty its data directory and add it again",
        "Delete the data directory of this node",
        "stop the node and wipe its disk",
    ] {
        assert!(advises_deletion(line), "{line}");
    }
}

#[test]
fn advice_that_keeps_data_is_accepted() {
    for line in [
        "move the data directory aside and start the node with an empty data directory",
        "do not delete this directory; set data_dir to a new, empty directory",
        "remove the member from the cluster and add this node as a new one",
        "pass a new or empty directory as --data-dir",
    ] {
        assert!(!advises_deletion(line), "{line}");
    }
}
