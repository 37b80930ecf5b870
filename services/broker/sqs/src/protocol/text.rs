//! Validates the characters of message bodies and tokens.

use super::error::{Code, Fault};

/// Maximum length of a message group id, deduplication id or attempt id.
const MAX_TOKEN: usize = 128;

/// The first character that XML 1.0, and therefore SQS, forbids.
pub(super) fn forbidden_char(text: &str) -> Option<char> {
    text.chars().find(|character| match character {
        '\t' | '\n' | '\r' => false,
        '\u{fffe}' | '\u{ffff}' => true,
        other => *other < ' ',
    })
}

/// Checks the characters of a message body.
pub(super) fn check_body(body: &str) -> Result<(), Fault> {
    match forbidden_char(body) {
        None => Ok(()),
        Some(character) => Err(Fault::new(
            Code::InvalidMessageContents,
            format!(
                "Invalid character #x{:X} in the message body; encode it.",
                u32::from(character)
            ),
        )),
    }
}

/// Checks that an id has 1 to 128 letters, digits or punctuation marks.
pub(crate) fn check_token(parameter: &str, token: &str) -> Result<(), Fault> {
    if (1..=MAX_TOKEN).contains(&token.len()) && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    let reason = format!(
        "{parameter} can only include alphanumeric and punctuation characters. 1 to 128 in length"
    );
    Err(Fault::value(parameter, token, &reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_allows_only_xml_characters() {
        for valid in ["a", "\t\r\n", "\u{20}\u{d7ff}\u{e000}\u{fffd}\u{10000}\u{10ffff}"] {
            assert_eq!(check_body(valid), Ok(()), "{valid:?}");
        }
        for invalid in ["a\u{0}", "\u{b}", "\u{1f}", "\u{fffe}", "\u{ffff}"] {
            let fault = check_body(invalid).unwrap_err();
            assert_eq!(fault.code, Code::InvalidMessageContents, "{invalid:?}");
        }
    }

    #[test]
    fn token_allows_only_letters_digits_and_punctuation() {
        assert_eq!(check_token("MessageGroupId", "aZ9!\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~"), Ok(()));
        for invalid in ["", "a b", "ä", &"a".repeat(129)] {
            assert!(check_token("MessageGroupId", invalid).is_err(), "{invalid}");
        }
    }
}
