//! Parses the usual texts of dates, times and decimals. Each function returns `None` for any other form.

use crate::calendar::Date;

/// Seconds, and the nanoseconds that follow them.
type Clock = (i64, i64);

/// Parses up to 18 digits.
#[inline]
fn digits(text: &[u8]) -> Option<i64> {
    let append = |number: i64, byte: &u8| byte.is_ascii_digit().then(|| number * 10 + i64::from(byte - b'0'));
    text.iter().try_fold(0, append)
}

/// Parses `2026-01-31`.
pub fn date(text: &[u8]) -> Option<Date> {
    let [_, _, _, _, b'-', _, _, b'-', _, _] = text else {
        return None;
    };
    Date::checked(digits(&text[..4])?, digits(&text[5..7])?, digits(&text[8..])?)
}

/// Parses `23:59` into seconds.
fn hours_and_minutes(text: &[u8]) -> Option<i64> {
    let [_, _, b':', _, _] = text else {
        return None;
    };
    let (hours, minutes) = (digits(&text[..2])?, digits(&text[3..])?);
    (hours < 24 && minutes < 60).then_some(hours * 3600 + minutes * 60)
}

/// Parses `23:59:59` with up to nine places and an optional offset. The result is in UTC, and may be on another day.
pub fn time(text: &[u8]) -> Option<Clock> {
    let (whole @ [.., b':', _, _], mut rest) = text.split_at_checked(8)? else {
        return None;
    };
    let seconds = hours_and_minutes(&whole[..5])? + digits(&whole[6..]).filter(|seconds| *seconds < 60)?;
    let mut nanos = 0;
    if let [b'.', fraction @ ..] = rest {
        let places = fraction.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if !(1..=9).contains(&places) {
            return None;
        }
        nanos = digits(&fraction[..places])? * 10_i64.pow(9 - places as u32);
        rest = &fraction[places..];
    }
    let offset = match rest {
        [] | [b'Z'] => 0,
        [b'+', offset @ ..] => hours_and_minutes(offset)?,
        [b'-', offset @ ..] => -hours_and_minutes(offset)?,
        _ => return None,
    };
    Some((seconds - offset, nanos))
}

/// Parses a date and a time, into the time since 1970.
pub fn timestamp(text: &[u8]) -> Option<Clock> {
    let (day, [b'T' | b' ', rest @ ..]) = text.split_at_checked(10)? else {
        return None;
    };
    let (seconds, nanos) = time(rest)?;
    Some((date(day)?.days() * 86_400 + seconds, nanos))
}

/// Returns whether a text begins as a value of JSON does.
pub fn may_be_json(text: &[u8]) -> bool {
    let text = text.trim_ascii_start();
    let words: [&[u8]; 5] = [b"true", b"false", b"null", b"NaN", b"Infinity"];
    matches!(text, [b'"' | b'{' | b'[' | b'-' | b'0'..=b'9', ..]) || words.iter().any(|word| text.starts_with(word))
}

/// Parses `-12.50` into the unscaled number and the scale. A negative zero would lose its sign.
pub fn decimal(text: &[u8]) -> Option<(i128, i32)> {
    let (is_negative, magnitude) = match text {
        [b'-', rest @ ..] => (true, rest),
        _ => (false, text),
    };
    let (whole, places) = match magnitude.iter().position(|byte| *byte == b'.') {
        Some(at) => (&magnitude[..at], &magnitude[at + 1..]),
        None => (magnitude, &[][..]),
    };
    if whole.is_empty() || whole.len() + places.len() > 38 {
        return None;
    }
    let mut number = 0;
    for chunk in whole.chunks(18).chain(places.chunks(18)) {
        number = number * i128::from(10_i64.pow(chunk.len() as u32)) + i128::from(digits(chunk)?);
    }
    match (is_negative, number) {
        (true, 0) => None,
        (true, _) => Some((-number, places.len() as i32)),
        (false, _) => Some((number, places.len() as i32)),
    }
}
