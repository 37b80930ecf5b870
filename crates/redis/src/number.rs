//! Parses and formats numbers as Redis does.

use bytes::Bytes;

use crate::error::{Error, Result};

/// Parses a canonical decimal integer: no `+`, leading zeros or whitespace.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    if text.len() > 20 || matches!(text, [b'+', ..] | [b'0', _, ..] | [b'-', b'0', ..]) {
        return None;
    }
    str::from_utf8(text).ok()?.parse().ok()
}

pub(crate) fn integer(text: &[u8]) -> Result<i64> {
    parse_integer(text).ok_or_else(|| Error::generic("value is not an integer or out of range"))
}

/// Parses the optional count of a command that pops elements.
pub(crate) fn count(arguments: &[Bytes]) -> Result<Option<usize>> {
    let parse = |text| parse_integer(text).and_then(|it| usize::try_from(it).ok());
    match arguments {
        [] => Ok(None),
        [text] => parse(text)
            .map(Some)
            .ok_or_else(|| Error::generic("value is out of range, must be positive")),
        _ => Err(Error::syntax()),
    }
}

pub(crate) fn parse_float(text: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(text).ok().filter(|it| it.len() < 5120)?.parse().ok()?;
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
    format!("{whole}{fraction:0<PLACES$}").parse().ok().filter(|_| fraction.len() <= PLACES)
}

/// Returns the text of a sum. Redis adds with more precision than `f64` has, so that 0.1 + 0.2 is
/// 0.3. Decimal arithmetic has the same effect on the numbers that people write.
pub(crate) fn add_floats(left: &[u8], right: &[u8]) -> Result<Bytes> {
    let sum = float(left)? + float(right)?;
    if !sum.is_finite() {
        return Err(Error::generic("increment would produce NaN or Infinity"));
    }
    let fixed =
        |text| fixed_point(text).or_else(|| fixed_point(parse_float(text)?.to_string().as_bytes()));
    let Some(exact) =
        fixed(left).zip(fixed(right)).and_then(|(left, right)| left.checked_add(right))
    else {
        return Ok((sum + 0.0).to_string().into());
    };
    let digits = format!("{:0>1$}", exact.unsigned_abs(), PLACES + 1);
    let (whole, fraction) = digits.split_at(digits.len() - PLACES);
    let text = format!("{}{whole}.{fraction}", if exact < 0 { "-" } else { "" });
    Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned().into())
}

/// Returns the shortest text that parses to the same score.
pub(crate) fn score_text(score: f64) -> String {
    let scientific = format!("{score:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific };
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let is_plain = match exponent - digits + 1 {
        0.. => score.abs() <= 2_f64.powi(62) || exponent < digits + 7,
        last => last > -7 || exponent.abs() < 4,
    };
    if is_plain { score.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// Converts inclusive indexes, which count from the end if negative, into a range within `len`.
pub(crate) fn index_range(start: i64, end: i64, len: usize) -> std::ops::Range<usize> {
    let len = len as i64;
    let absolute = |index: i64| if index < 0 { index + len } else { index };
    let start = absolute(start).clamp(0, len);
    start as usize..absolute(end).saturating_add(1).clamp(start, len) as usize
}
