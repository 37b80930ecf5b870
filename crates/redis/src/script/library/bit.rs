//! The library `bit`: operations on 32-bit integers, whose results are signed.

use super::{Invocation, Library, Outcome};

/// Adding 2^52 + 2^51 rounds a number, and leaves it in the low bits of the sum.
const ROUNDING_BIAS: f64 = 6_755_399_441_055_744.0;
const HEX_DIGITS: usize = 8;

pub(super) const FUNCTIONS: Library = &[
    ("tobit", |call| signed(call, bits(call, 1)?)),
    ("bnot", |call| signed(call, !bits(call, 1)?)),
    ("bswap", |call| signed(call, bits(call, 1)?.swap_bytes())),
    ("band", |call| fold(call, |left, right| left & right)),
    ("bor", |call| fold(call, |left, right| left | right)),
    ("bxor", |call| fold(call, |left, right| left ^ right)),
    ("lshift", |call| shift(call, u32::wrapping_shl)),
    ("rshift", |call| shift(call, u32::wrapping_shr)),
    ("arshift", |call| shift(call, |bits, count| (bits as i32).wrapping_shr(count) as u32)),
    ("rol", |call| shift(call, u32::rotate_left)),
    ("ror", |call| shift(call, u32::rotate_right)),
    ("tohex", tohex),
];

fn bits(call: &Invocation<'_>, position: usize) -> Outcome<u32> {
    Ok((call.number(position)? + ROUNDING_BIAS).to_bits() as u32)
}

fn signed(call: &Invocation<'_>, bits: u32) -> Outcome {
    call.results(bits as i32)
}

fn fold(call: &Invocation<'_>, operation: fn(u32, u32) -> u32) -> Outcome {
    let mut result = bits(call, 1)?;
    for position in (2..=call.arguments.len()).rev() {
        result = operation(result, bits(call, position)?);
    }
    signed(call, result)
}

/// Each `operation` takes its count modulo 32.
fn shift(call: &Invocation<'_>, operation: fn(u32, u32) -> u32) -> Outcome {
    signed(call, operation(bits(call, 1)?, bits(call, 2)?))
}

/// `bit.tohex(number [, digits])`. A negative number of digits selects capital letters.
fn tohex(call: &Invocation<'_>) -> Outcome {
    let number = bits(call, 1)?;
    let digits = if call.arguments.len() > 1 { bits(call, 2)? as i32 } else { HEX_DIGITS as i32 };
    let text = if digits < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
    let skipped = HEX_DIGITS.saturating_sub(digits.unsigned_abs() as usize);
    call.results(&text[skipped..])
}
