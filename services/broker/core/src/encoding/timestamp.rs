//! RFC 3339 formatting with millisecond precision.

use messaging::ids::Millis;
use time::OffsetDateTime;

/// Formats a Unix time as RFC 3339 in UTC.
pub fn rfc3339(ms: Millis) -> String {
    // RFC 3339 cannot represent years after 9999, so later times are clamped.
    const LAST: i128 = 253_402_300_799_999;
    let nanos = i128::from(ms).min(LAST) * 1_000_000;
    let time =
        OffsetDateTime::from_unix_timestamp_nanos(nanos).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (year, month, day) = time.to_calendar_date();
    let (hour, minute, second, milli) = time.to_hms_milli();
    let mut text = *b"0000-00-00T00:00:00.000Z";
    let month = u8::from(month).into();
    let parts = [
        (0..4, year.unsigned_abs()),
        (5..7, month),
        (8..10, day.into()),
        (11..13, hour.into()),
        (14..16, minute.into()),
        (17..19, second.into()),
        (20..23, milli.into()),
    ];
    for (range, number) in parts {
        write_digits(&mut text[range], number);
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// Writes a zero-padded number. This avoids `format!`, because every delivery has two timestamps.
fn write_digits(digits: &mut [u8], mut number: u32) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_is_rfc_3339() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(1_767_225_599_987), "2025-12-31T23:59:59.987Z");
        assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
