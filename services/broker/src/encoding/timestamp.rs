//! RFC 3339 formatting with millisecond precision.

use messaging::ids::Millis;
use time::OffsetDateTime;

/// A time as the API writes it: RFC 3339 in UTC, to the millisecond.
pub(crate) fn rfc3339(ms: Millis) -> String {
    // Years beyond 9999 have no RFC 3339; a clock that far off shows the last moment there is.
    const LAST: i128 = 253_402_300_799_999;
    let nanos = i128::from(ms).min(LAST) * 1_000_000;
    let at = OffsetDateTime::from_unix_timestamp_nanos(nanos).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (year, month, day) = at.to_calendar_date();
    let (hour, minute, second, milli) = at.to_hms_milli();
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
    for (place, number) in parts {
        write_digits(&mut text[place], number);
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// The number with zeros in front. Without the machinery of formatting: every delivery has two times.
fn write_digits(place: &mut [u8], mut number: u32) {
    for digit in place.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rfc_3339() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(1_767_225_599_987), "2025-12-31T23:59:59.987Z");
        assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
