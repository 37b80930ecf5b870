//! Splits a filter into tokens.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A keyword, a selector, or a value without quotes.
    Word(&'a str),
    Quoted(String),
    /// One of `(`, `)`, `[`, `]`, `==` and `!=`.
    Symbol(&'static str),
}

impl fmt::Display for Token<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(text) | Self::Symbol(text) => write!(f, "`{text}`"),
            Self::Quoted(text) => write!(f, "{text:?}"),
        }
    }
}

const SYMBOLS: [&str; 6] = ["(", ")", "[", "]", "==", "!="];

pub(super) fn tokenize(text: &str) -> Result<Vec<Token<'_>>, String> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let (token, len) = match first {
            '"' => double_quoted(rest)?,
            '`' => {
                let (raw, _) =
                    rest[1..].split_once('`').ok_or("a string has no closing backtick")?;
                (Token::Quoted(raw.to_owned()), raw.len() + 2)
            }
            _ if is_in_word(first) => {
                let len = rest.find(|c| !is_in_word(c)).unwrap_or(rest.len());
                (Token::Word(&rest[..len]), len)
            }
            _ => match SYMBOLS.into_iter().find(|symbol| rest.starts_with(symbol)) {
                Some(symbol) => (Token::Symbol(symbol), symbol.len()),
                None => {
                    return Err(format!("unexpected {first:?}; write a value in double quotes"));
                }
            },
        };
        tokens.push(token);
        rest = rest[len..].trim_start();
    }
    Ok(tokens)
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_.-/".contains(c)
}

/// Returns the string at the start of `text` and its length. It has the escapes of JSON.
fn double_quoted(text: &str) -> Result<(Token<'static>, usize), String> {
    let mut strings = serde_json::Deserializer::from_str(text).into_iter();
    match strings.next() {
        Some(Ok(string)) => Ok((Token::Quoted(string), strings.byte_offset())),
        _ => {
            Err("a string has no closing quote or an invalid escape; backticks need no escapes"
                .into())
        }
    }
}
