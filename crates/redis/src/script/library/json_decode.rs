//! `cjson.decode`. Unlike `serde_json`, it accepts strings that are not UTF-8, control characters
//! in strings, and the numbers of C's `strtod`, as Redis does.
//!
//! The decoder keeps its own stack, because 1,000 levels of recursion could overflow a thread's.

use mlua::{Table, Value};

use super::{Failure, Invocation, Outcome, c_string};

enum Token {
    /// One of `{}[]:,`.
    Punctuation(u8),
    Scalar(Value),
    End,
    /// Text that is no token, with the name of its problem.
    Invalid(&'static str),
}

impl Token {
    const fn is(&self, punctuation: u8) -> bool {
        matches!(self, Self::Punctuation(byte) if *byte == punctuation)
    }

    /// Returns the name that Redis's error messages have for the token.
    const fn name(&self) -> &'static str {
        match self {
            Self::Punctuation(b'{') => "T_OBJ_BEGIN",
            Self::Punctuation(b'}') => "T_OBJ_END",
            Self::Punctuation(b'[') => "T_ARR_BEGIN",
            Self::Punctuation(b']') => "T_ARR_END",
            Self::Punctuation(b':') => "T_COLON",
            Self::Punctuation(_) => "T_COMMA",
            Self::Scalar(Value::String(_)) => "T_STRING",
            Self::Scalar(Value::Number(_)) => "T_NUMBER",
            Self::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Self::Scalar(_) => "T_NULL",
            Self::End => "T_END",
            Self::Invalid(problem) => problem,
        }
    }
}

/// An array or an object whose end has not been read.
struct OpenTable {
    table: Table,
    /// `]` or `}`.
    closing: u8,
    /// The index or the name of the element that is being read.
    key: Value,
}

struct Decoder<'a> {
    call: &'a Invocation<'a>,
    text: &'a [u8],
    /// The offset after the current token.
    offset: usize,
    token: Token,
    /// The offset of the current token, or of its problem.
    token_offset: usize,
    max_depth: usize,
    /// Accepts hexadecimal numbers, leading zeros, `+`, `inf` and `nan`.
    accepts_invalid_numbers: bool,
    /// Outermost first.
    open_tables: Vec<OpenTable>,
}

/// `decode(text, settings)`
pub(super) fn decode(call: &Invocation<'_>) -> Outcome {
    let text = call.string(1)?;
    let text = text.as_bytes();
    if text.get(..2).is_some_and(|start| start.contains(&0)) {
        return Err(Failure::raised("JSON parser does not support UTF-16 or UTF-32"));
    }
    let settings = call.table(2)?;
    let mut decoder = Decoder {
        call,
        text: c_string(&text),
        offset: 0,
        token: Token::End,
        token_offset: 0,
        max_depth: settings.raw_get("decode_max_depth")?,
        accepts_invalid_numbers: settings.raw_get("decode_invalid_numbers")?,
        open_tables: Vec::new(),
    };
    decoder.advance()?;
    loop {
        if let Some(value) = decoder.start_value()?
            && let Some(document) = decoder.finish_value(value)?
        {
            return call.results(document);
        }
    }
}

impl<'a> Decoder<'a> {
    fn expected(&self, expected: &str) -> Failure {
        let found = self.token.name();
        let position = self.token_offset + 1;
        Failure::Raised(format!("Expected {expected} but found {found} at character {position}"))
    }

    /// Returns the value at the current token, or opens its table and moves to the first element.
    fn start_value(&mut self) -> Outcome<Option<Value>> {
        let closing = match &self.token {
            Token::Scalar(value) => return Ok(Some(value.clone())),
            Token::Punctuation(b'[') => b']',
            Token::Punctuation(b'{') => b'}',
            _ => return Err(self.expected("value")),
        };
        let depth = self.open_tables.len() + 1;
        if depth > self.max_depth {
            let position = self.offset;
            return Err(Failure::Raised(format!(
                "Found too many nested data structures ({depth}) at character {position}"
            )));
        }
        let table = self.call.lua.create_table()?;
        self.advance()?;
        if self.token.is(closing) {
            return Ok(Some(Value::Table(table)));
        }
        self.start_element(OpenTable { table, closing, key: Value::Integer(0) })?;
        Ok(None)
    }

    /// Moves to the value of the next element of `open`, which becomes the innermost open table.
    fn start_element(&mut self, mut open: OpenTable) -> Outcome<()> {
        if open.closing == b']' {
            open.key = Value::Integer(open.key.as_i64().unwrap_or_default() + 1);
        } else {
            let Token::Scalar(name @ Value::String(_)) = &self.token else {
                return Err(self.expected("object key string"));
            };
            open.key = name.clone();
            self.advance()?;
            if !self.token.is(b':') {
                return Err(self.expected("colon"));
            }
            self.advance()?;
        }
        self.open_tables.push(open);
        Ok(())
    }

    /// Stores a complete value, and closes the tables that end after it. Returns the document once
    /// that is complete.
    fn finish_value(&mut self, mut value: Value) -> Outcome<Option<Value>> {
        self.advance()?;
        while let Some(open) = self.open_tables.pop() {
            open.table.raw_set(&open.key, value)?;
            if self.token.is(b',') {
                self.advance()?;
                self.start_element(open)?;
                return Ok(None);
            }
            if !self.token.is(open.closing) {
                let container = if open.closing == b']' { "array" } else { "object" };
                return Err(self.expected(&format!("comma or {container} end")));
            }
            value = Value::Table(open.table);
            self.advance()?;
        }
        match self.token {
            Token::End => Ok(Some(value)),
            _ => Err(self.expected("the end")),
        }
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.offset..]
    }

    /// Reads the next token.
    fn advance(&mut self) -> Outcome<()> {
        self.call.check_limits()?;
        self.offset += run_len(self.rest(), |byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.token_offset = self.offset;
        self.token = match self.rest() {
            [] => Token::End,
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => {
                self.offset += 1;
                Token::Punctuation(*byte)
            }
            [b'"', ..] => self.string()?,
            [b'-' | b'0'..=b'9', ..] => self.number(),
            rest if rest.starts_with(b"true") => self.literal("true", Value::Boolean(true)),
            rest if rest.starts_with(b"false") => self.literal("false", Value::Boolean(false)),
            rest if rest.starts_with(b"null") => self.literal("null", Value::NULL),
            rest if self.accepts_invalid_numbers && is_invalid_number(rest) => self.number(),
            _ => Token::Invalid("invalid token"),
        };
        Ok(())
    }

    const fn literal(&mut self, word: &str, value: Value) -> Token {
        self.offset += word.len();
        Token::Scalar(value)
    }

    fn number(&mut self) -> Token {
        let is_allowed = self.accepts_invalid_numbers || !is_invalid_number(self.rest());
        match parse_number(self.rest()) {
            Some((number, len)) if is_allowed => {
                self.offset += len;
                Token::Scalar(Value::Number(number))
            }
            _ => Token::Invalid("invalid number"),
        }
    }

    fn string(&mut self) -> Outcome<Token> {
        let mut content = Vec::new();
        self.offset += 1;
        let problem = loop {
            let rest = self.rest();
            let plain_len = memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
            content.extend_from_slice(&rest[..plain_len]);
            self.offset += plain_len;
            match self.rest() {
                [] => break "unexpected end of string",
                [b'"', ..] => {
                    self.offset += 1;
                    return Ok(Token::Scalar(self.call.new_string(&content)?));
                }
                escape => match unescape(escape) {
                    Ok((character, len)) => {
                        content.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                        self.offset += len;
                    }
                    Err(problem) => break problem,
                },
            }
            self.call.check_limits()?;
        };
        self.token_offset = self.offset;
        Ok(Token::Invalid(problem))
    }
}

/// Returns the number of bytes at the start of `text` that satisfy `predicate`.
fn run_len(text: &[u8], predicate: fn(&u8) -> bool) -> usize {
    text.iter().take_while(|byte| predicate(byte)).count()
}

/// Returns the character of the escape sequence that `text` starts with, and the sequence's size.
fn unescape(text: &[u8]) -> Result<(char, usize), &'static str> {
    let character = match text.get(1) {
        Some(byte @ (b'"' | b'\\' | b'/')) => char::from(*byte),
        Some(b'b') => '\x08',
        Some(b'f') => '\x0c',
        Some(b'n') => '\n',
        Some(b'r') => '\r',
        Some(b't') => '\t',
        Some(b'u') => return unescape_unicode(text).ok_or("invalid unicode escape code"),
        _ => return Err("invalid escape code"),
    };
    Ok((character, 2))
}

/// Decodes `\uXXXX`, or two such sequences that are a surrogate pair.
fn unescape_unicode(text: &[u8]) -> Option<(char, usize)> {
    const SEQUENCE_LEN: usize = 6;
    let code_unit = |sequence: &[u8; SEQUENCE_LEN]| {
        let digits = sequence.strip_prefix(b"\\u")?;
        let append =
            |unit: u16, digit: &u8| Some(unit * 16 + char::from(*digit).to_digit(16)? as u16);
        digits.iter().try_fold(0, append)
    };
    let (sequences, _) = text.as_chunks();
    let code_units = sequences.iter().map_while(code_unit);
    let character = char::decode_utf16(code_units).next()?.ok()?;
    Some((character, character.len_utf16() * SEQUENCE_LEN))
}

fn starts_with_word(text: &[u8], word: &str) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns whether `text` starts with a number of `strtod` that JSON does not allow.
fn is_invalid_number(text: &[u8]) -> bool {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    text.starts_with(b"+")
        || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..])
        || starts_with_word(unsigned, "inf")
        || starts_with_word(unsigned, "nan")
}

fn sign_len(text: &[u8]) -> usize {
    usize::from(matches!(text, [b'+' | b'-', ..]))
}

/// Returns the longest number that `text` starts with, and its size.
fn parse_number(text: &[u8]) -> Option<(f64, usize)> {
    let (sign, unsigned) = text.split_at(sign_len(text));
    if let [b'0', b'x' | b'X', digits @ ..] = unsigned
        && digits.first().is_some_and(u8::is_ascii_hexdigit)
    {
        let digits = &digits[..run_len(digits, u8::is_ascii_hexdigit)];
        let values = digits.iter().filter_map(|digit| char::from(*digit).to_digit(16));
        let magnitude = values.fold(0.0, |number: f64, digit| number * 16.0 + f64::from(digit));
        let number = if sign == b"-" { -magnitude } else { magnitude };
        return Some((number, sign.len() + "0x".len() + digits.len()));
    }
    let word = ["infinity", "inf", "nan"].into_iter().find(|word| starts_with_word(unsigned, word));
    let len = sign.len() + word.map_or_else(|| decimal_len(unsigned), str::len);
    let number = str::from_utf8(&text[..len]).ok()?.parse().ok()?;
    Some((number, len))
}

/// Returns the size of the digits, the fraction and the exponent that `text` starts with.
fn decimal_len(text: &[u8]) -> usize {
    let mut len = run_len(text, u8::is_ascii_digit);
    if let [b'.', fraction @ ..] = &text[len..] {
        len += 1 + run_len(fraction, u8::is_ascii_digit);
    }
    if let [b'e' | b'E', exponent @ ..] = &text[len..] {
        let sign_len = sign_len(exponent);
        let digits = run_len(&exponent[sign_len..], u8::is_ascii_digit);
        if digits > 0 {
            len += 1 + sign_len + digits;
        }
    }
    len
}
