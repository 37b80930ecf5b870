//! Fuzz tests of the parser and the evaluator of selectors.

use sim::given_anything;

use super::like::Pattern;
use super::parse::parse;
use super::tests::headers;
use super::{MAX_SELECTOR_DEPTH, SelectorError};

/// Whole operands, and their parts.
const TERMS: &[&str] = &[
    "{'ident',<<\"n\">>}",
    "{'ident',<<\"s\">>}",
    "{'=',{'ident',<<\"nan\">>},1.5E3}",
    "true",
    "9223372036854775807",
    "-0.0",
    "{'and',",
    "{'or',true,",
    "{'not',",
    "{'/',0,",
    "{'-',",
    "{'between',1,{range,",
    "{'in',<<>>,[",
    "{'like',<<\"\u{fc}\">>,<<\"%_\">>,",
    "'no_escape'",
    "<<\"",
    "\">>",
    "\\",
    "'",
    ",",
    "]",
    "}",
    ".",
    " ",
];

const PATTERNS: &[&str] = &["%", "_", "!", "a", "\u{fc}", "\n", "%a_"];

/// Tries the input as it is, and with the braces that it may lack.
fn negation_inverts_accepted_term(input: &str) {
    for braces in 0..4 {
        let term = format!("{input}{}", "}".repeat(braces));
        let text = format!("{term}.");
        let truth = match parse(&text) {
            Ok(expression) => expression.truth(&headers()),
            Err(
                SelectorError::Syntax { position, .. } | SelectorError::Missing { position, .. },
            ) => {
                assert!(text.is_char_boundary(position));
                continue;
            }
            Err(_) => continue,
        };
        match parse(&format!("{{'not',{term}}}.")) {
            Ok(negation) => assert_eq!(negation.truth(&headers()), truth.map(|flag| !flag)),
            Err(error) => assert!(term.len() > MAX_SELECTOR_DEPTH, "{error}"),
        }
    }
}

fn pattern_matches_itself_and_only_its_text_if_escaped(input: &str) {
    if let Some(pattern) = Pattern::new(input, None) {
        assert!(pattern.matches(input));
    }
    let escaped: String = input.chars().flat_map(|character| ['!', character]).collect();
    let pattern = Pattern::new(&escaped, Some('!')).unwrap();
    assert!(pattern.matches(input));
    assert!(!pattern.matches(&format!("{input}a")));
}

given_anything! {
    selector_parser_accepts_or_rejects_any_text: negation_inverts_accepted_term, TERMS;
    like_accepts_any_pattern: pattern_matches_itself_and_only_its_text_if_escaped, PATTERNS;
}
