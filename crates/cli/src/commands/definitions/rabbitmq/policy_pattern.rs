//! Recognizes the patterns of policies that are only a list of names.

/// Returns all names that `pattern` matches, if it has the form `^name$` or `^(first|second)$`.
pub(super) fn exact_names(pattern: &str) -> Option<Vec<String>> {
    let inner = pattern.strip_prefix('^')?.strip_suffix('$')?;
    let group = inner.strip_prefix("(?:").or_else(|| inner.strip_prefix('('));
    match group {
        Some(group) => group.strip_suffix(')')?.split('|').map(literal).collect(),
        None => Some(vec![literal(inner)?]),
    }
}

/// Returns the text that `pattern` matches, unless it has an operator.
fn literal(pattern: &str) -> Option<String> {
    let mut text = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        match character {
            // `\<` and `\>` are word boundaries.
            '\\' => text.push(characters.next().filter(|next| ".-_:/@".contains(*next))?),
            _ if ".^$*+?()[]{}|".contains(character) => return None,
            _ => text.push(character),
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_anchored_literals_have_exact_names() {
        assert_eq!(exact_names(r"^shop\.orders$").unwrap(), ["shop.orders"]);
        assert_eq!(exact_names("^(?:a|b-1)$").unwrap(), ["a", "b-1"]);
        for open in
            ["", "a", "^a", "a$", "^a.b$", "^a|b$", "^(a)|(b)$", r"^a\d$", r"^a\$", "^(?i)a$"]
        {
            assert_eq!(exact_names(open), None, "{open}");
        }
    }
}
