//! The proleptic Gregorian calendar, within Python's years.

use crate::Atom;

/// The microseconds of a day.
pub const DAY_US: i64 = 86_400_000_000;
/// The days from 0001-01-01 to 1970-01-01.
pub const EPOCH_DAYS: i64 = 719_162;
const LAST_DAY: i64 = 2_932_896;

/// A year, a month and a day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Date(pub u16, pub u8, pub u8);

impl Date {
    /// Returns the date that is this many days after 1970-01-01.
    pub fn from_days(days: i64) -> Option<Self> {
        if !(-EPOCH_DAYS..=LAST_DAY).contains(&days) {
            return None;
        }
        // Years begin in March here, so that a leap day is the last one of its year.
        let (era, day) = ((days + 719_468) / 146_097, (days + 719_468) % 146_097);
        let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        Some(Self(
            (era * 400 + year + i64::from(month >= 10)) as u16,
            ((month + 2) % 12 + 1) as u8,
            (day - (153 * month + 2) / 5 + 1) as u8,
        ))
    }

    /// Returns the days since 1970-01-01.
    pub fn days(self) -> i64 {
        let (year, month) = (i64::from(self.0) - i64::from(self.1 < 3), (i64::from(self.1) + 9) % 12);
        365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + i64::from(self.2) - 719_469
    }

    /// Returns the date if it exists.
    pub fn checked(year: i64, month: i64, day: i64) -> Option<Self> {
        let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        let last = match month {
            2 => 28 + i64::from(is_leap),
            4 | 6 | 9 | 11 => 30,
            1..=12 => 31,
            _ => 0,
        };
        ((1..=9999).contains(&year) && (1..=last).contains(&day)).then_some(Self(year as u16, month as u8, day as u8))
    }
}

/// Returns the time that is this many microseconds after 1970-01-01.
pub fn timestamp(micros: i64, is_utc: bool) -> Option<Atom<'static>> {
    let date = Date::from_days(micros.div_euclid(DAY_US))?;
    Some(Atom::Timestamp(date, micros.rem_euclid(DAY_US), is_utc))
}
