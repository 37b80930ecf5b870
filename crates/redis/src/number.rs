//! Parses and formats numbers as Redis does.

use bytes::Bytes;

use crate::error::{Error, Result};

/// Redis's limit on the text of a floating-point number.
const MAX_FLOAT_BYTES: usize = 5119;
/// An `f64` holds every integer below this one.
const EXACT_INTEGERS_END: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// Parses a canonical decimal integer: no `+`, leading zeros or whitespace.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    match text {
        [b'0'] => Some(0),
        [b'-', digits @ ..] => 0_i64.checked_sub_unsigned(parse_positive(digits)?),
        digits => i64::try_from(parse_positive(digits)?).ok(),
    }
}

/// Every length in a request is such a number. Unlike `str::parse`, this needs no UTF-8 check first.
fn parse_positive(digits: &[u8]) -> Option<u64> {
    if matches!(digits, [] | [b'0', ..]) {
        return None;
    }
    digits.iter().try_fold(0_u64, |number, digit| {
        let digit = char::from(*digit).to_digit(10)?;
        number.checked_mul(10)?.checked_add(u64::from(digit))
    })
}

pub(crate) fn integer(text: &[u8]) -> Result<i64> {
    parse_integer(text).ok_or_else(|| Error::generic("value is not an integer or out of range"))
}

/// Parses the count of a command that pops elements.
pub(crate) fn pop_count(text: &[u8]) -> Result<usize> {
    parse_integer(text)
        .and_then(|count| usize::try_from(count).ok())
        .ok_or_else(|| Error::generic("value is out of range, must be positive"))
}

/// Parses the argument `name`, which must be at least 1.
pub(crate) fn positive(name: &str, text: &[u8]) -> Result<usize> {
    match parse_integer(text).map(usize::try_from) {
        Some(Ok(number)) if number > 0 => Ok(number),
        _ => Err(Error::generic(format_args!("{name} should be greater than 0"))),
    }
}

/// Parses the value of the option `name`, for which 0 means that there is no limit.
pub(crate) fn limit(name: &str, text: &[u8]) -> Result<usize> {
    match parse_integer(text).map(usize::try_from) {
        Some(Ok(0)) => Ok(usize::MAX),
        Some(Ok(number)) => Ok(number),
        _ => Err(Error::generic(format_args!("{name} can't be negative"))),
    }
}

/// Parses an integer whose sign selects a mode, so that it must have an absolute value.
pub(crate) fn signed_count(text: &[u8]) -> Result<i64> {
    match integer(text)? {
        i64::MIN => Err(Error::generic(format_args!(
            "value is out of range, value must between {} and {}",
            -i64::MAX,
            i64::MAX
        ))),
        count => Ok(count),
    }
}

/// Parses a number or `inf`. NaN and a number that is too large for an `f64` are invalid.
pub(crate) fn parse_float(text: &[u8]) -> Option<f64> {
    if text.len() > MAX_FLOAT_BYTES {
        return None;
    }
    let number: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    let has_overflowed = number.is_infinite() && text.last().is_some_and(u8::is_ascii_digit);
    (!number.is_nan() && !has_overflowed).then_some(number)
}

pub(crate) fn float(text: &[u8]) -> Result<f64> {
    parse_float(text).ok_or_else(|| Error::generic("value is not a valid float"))
}

pub(crate) fn decimal(number: i64) -> Bytes {
    Bytes::copy_from_slice(itoa::Buffer::new().format(number).as_bytes())
}

pub(crate) fn add(left: i64, right: i64) -> Result<i64> {
    left.checked_add(right).ok_or_else(|| Error::generic("increment or decrement would overflow"))
}

/// The number of decimal places that Redis prints of a sum.
const PLACES: usize = 17;

/// Parses a number without an exponent into a multiple of its last decimal place.
fn fixed_point(text: &[u8]) -> Option<i128> {
    let text = str::from_utf8(text).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if fraction.len() > PLACES {
        return None;
    }
    format!("{whole}{fraction:0<PLACES$}").parse().ok()
}

/// Like [`fixed_point`], but also for a number with an exponent or with too many places.
fn any_fixed_point(text: &[u8]) -> Option<i128> {
    fixed_point(text).or_else(|| {
        let without_exponent = parse_float(text)?.to_string();
        fixed_point(without_exponent.as_bytes())
    })
}

/// Formats a result of [`fixed_point`] without trailing zeros.
fn fixed_point_text(number: i128) -> String {
    let sign = if number < 0 { "-" } else { "" };
    let digits = format!("{:0>width$}", number.unsigned_abs(), width = PLACES + 1);
    let (whole, fraction) = digits.split_at(digits.len() - PLACES);
    match fraction.trim_end_matches('0') {
        "" => format!("{sign}{whole}"),
        fraction => format!("{sign}{whole}.{fraction}"),
    }
}

/// Returns the text of a sum. Redis adds with more precision than `f64` has, so that 0.1 + 0.2 is
/// 0.3. Decimal arithmetic has the same effect on the numbers that people write.
pub(crate) fn add_floats(left: &[u8], right: &[u8]) -> Result<Bytes> {
    let sum = float(left)? + float(right)?;
    if !sum.is_finite() {
        return Err(Error::generic("increment would produce NaN or Infinity"));
    }
    if let Some(left) = any_fixed_point(left)
        && let Some(right) = any_fixed_point(right)
        && let Some(exact_sum) = left.checked_add(right)
    {
        return Ok(fixed_point_text(exact_sum).into());
    }
    // Adding 0 turns -0 into 0.
    Ok((sum + 0.0).to_string().into())
}

/// Returns the shortest text that parses to the same score.
pub(crate) fn score_text(score: f64) -> String {
    // Each write of a compact sorted set formats all of its scores, which are mostly counts or times.
    if (1.0..EXACT_INTEGERS_END).contains(&score.abs()) {
        if score.fract() == 0.0 {
            return itoa::Buffer::new().format(score as i64).to_owned();
        }
        let plain = score.to_string();
        if plain.split_once('.').is_some_and(|(_, fraction)| fraction.len() < 7) {
            return plain;
        }
    }
    any_score_text(score)
}

fn any_score_text(score: f64) -> String {
    let scientific = format!("{score:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific.to_lowercase();
    };
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let exponent: i32 = exponent.parse().unwrap_or_default();
    // Redis omits the exponent unless that would take many zeros before or after the digits.
    let last_digit_exponent = exponent - digits + 1;
    let is_plain = if last_digit_exponent >= 0 {
        score.abs() <= 2_f64.powi(62) || exponent < digits + 7
    } else {
        last_digit_exponent > -7 || exponent.abs() < 4
    };
    if is_plain { score.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// Converts inclusive indexes, which count from the end if negative, into a range within `len`.
pub(crate) fn index_range(start: i64, end: i64, len: usize) -> std::ops::Range<usize> {
    let len = len as i64;
    let absolute = |index: i64| if index < 0 { index + len } else { index };
    let start = absolute(start).clamp(0, len);
    let exclusive_end = absolute(end).saturating_add(1).clamp(start, len);
    start as usize..exclusive_end as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_times_are_formatted_like_other_scores() {
        for digits in ["0", "1", "15", "1234567", "17987654321234567", "9007199254740991"] {
            for exponent in -24..24 {
                let score: f64 = format!("{digits}e{exponent}").parse().unwrap();
                assert_eq!(score_text(score), any_score_text(score));
                assert_eq!(score_text(-score), any_score_text(-score));
            }
        }
    }

    #[test]
    fn only_canonical_integers_within_64_bits_are_parsed() {
        for number in [0, 7, -7, 10, i64::MAX, i64::MIN] {
            assert_eq!(parse_integer(number.to_string().as_bytes()), Some(number));
        }
        let too_large = ["9223372036854775808", "-9223372036854775809", "18446744073709551616"];
        for text in ["", "-", "-0", "01", "+1", "--1", " 1", "1a", "١"].iter().chain(&too_large) {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text}");
        }
    }
}
