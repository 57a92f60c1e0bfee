//! Adds single values to a column. Each function returns `None`, and adds nothing, unless the value fits exactly.

use std::io::Write;

use super::{Column, Form, Layout, text};
use crate::calendar::{DAY_US, Date};

const DECIMAL_LIMIT: u128 = 10_u128.pow(38);
/// A decimal with more places is rare, and its text has no bound in the size of its payload.
const TEXT_SCALE_MAX: usize = 38;

/// Reads big-endian two's complement of up to 16 bytes.
#[inline]
pub fn unscaled_of(bytes: &[u8]) -> Option<i128> {
    let is_negative = bytes.first().is_some_and(|byte| *byte >= 0x80);
    let append = |number: i128, byte: &u8| number << 8 | i128::from(*byte);
    (bytes.len() <= 16).then(|| bytes.iter().fold(-i128::from(is_negative), append))
}

#[allow(clippy::unnecessary_wraps)] // all of them are used alike
#[allow(clippy::inline_always)] // a call would cost as much as the cell
impl Column {
    #[inline(always)]
    fn push_fixed<const N: usize>(&mut self, bytes: [u8; N]) -> Option<()> {
        self.data.extend_from_slice(&bytes);
        self.len += 1;
        Some(())
    }

    /// Adds the bytes to a column that has offsets, without checking them.
    #[inline(always)]
    pub(super) fn push_variable(&mut self, bytes: &[u8]) -> Option<()> {
        self.data.extend_from_slice(bytes);
        self.offsets.push(self.data.len() as i32);
        self.len += 1;
        Some(())
    }

    #[inline(always)]
    pub(super) fn push_boolean(&mut self, value: bool) -> Option<()> {
        match self.spec.layout {
            Layout::Boolean => self.push_fixed([value.into()]),
            _ => None,
        }
    }

    #[inline(always)]
    pub(super) fn push_signed(&mut self, number: i64) -> Option<()> {
        match self.spec.layout {
            Layout::Long => self.push_fixed(number.to_ne_bytes()),
            Layout::Int => self.push_fixed(i32::try_from(number).ok()?.to_ne_bytes()),
            Layout::Unsigned => self.push_fixed(u64::try_from(number).ok()?.to_ne_bytes()),
            _ if self.spec.form != Form::Number => None,
            Layout::Date => self.push_fixed(i32::try_from(number).ok()?.to_ne_bytes()),
            Layout::Time | Layout::Timestamp => self.push_units(number.checked_mul(self.spec.factor)?),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn push_unsigned(&mut self, number: u64) -> Option<()> {
        match self.spec.layout {
            Layout::Unsigned => self.push_fixed(number.to_ne_bytes()),
            _ => self.push_signed(number.try_into().ok()?),
        }
    }

    #[inline]
    pub(super) fn push_float(&mut self, number: f32) -> Option<()> {
        match self.spec.layout {
            Layout::Float => self.push_fixed(number.to_ne_bytes()),
            _ => None,
        }
    }

    #[inline(always)]
    pub(super) fn push_double(&mut self, number: f64) -> Option<()> {
        match self.spec.layout {
            Layout::Double => self.push_fixed(number.to_ne_bytes()),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn push_bytes(&mut self, bytes: &[u8]) -> Option<()> {
        match self.spec.layout {
            Layout::Bytes => self.push_variable(bytes),
            _ => self.push_decimal(unscaled_of(bytes)?, self.spec.scale),
        }
    }

    /// Adds text. `finish` checks that the whole column is UTF-8, which is faster than checking each cell.
    #[inline(always)]
    pub(super) fn push_text(&mut self, bytes: &[u8]) -> Option<()> {
        match self.spec.layout {
            Layout::Text => self.push_variable(bytes),
            Layout::JsonText if !text::may_be_json(bytes) => self.push_variable(bytes),
            _ if matches!(self.spec.form, Form::Text | Form::Either) => self.push_parsed(bytes),
            _ => None,
        }
    }

    fn push_parsed(&mut self, bytes: &[u8]) -> Option<()> {
        match self.spec.layout {
            Layout::Date => self.push_date(text::date(bytes)?),
            Layout::Time => text::time(bytes).and_then(|(seconds, nanos)| self.push_clock(seconds, nanos)),
            Layout::Timestamp => text::timestamp(bytes).and_then(|(seconds, nanos)| self.push_clock(seconds, nanos)),
            _ => text::decimal(bytes).and_then(|(unscaled, scale)| self.push_decimal(unscaled, scale)),
        }
    }

    pub(super) fn push_date(&mut self, date: Date) -> Option<()> {
        match self.spec.layout {
            Layout::Date => self.push_fixed((date.days() as i32).to_ne_bytes()),
            _ => None,
        }
    }

    /// Adds a time since midnight or since 1970, within the years 1 to 9999, to a column of times or timestamps.
    #[inline]
    pub(super) fn push_clock(&mut self, seconds: i64, nanos: i64) -> Option<()> {
        if !(0..1_000_000_000).contains(&nanos) || !(-62_135_596_800..253_402_300_800).contains(&seconds) {
            return None;
        }
        if self.spec.is_nanoseconds {
            return self.push_units(seconds.checked_mul(1_000_000_000)?.checked_add(nanos)?);
        }
        let is_finer = nanos % 1000 != 0;
        if is_finer && !self.spec.has_nanos {
            return None;
        }
        self.push_units(seconds * 1_000_000 + nanos / 1000)?;
        if is_finer {
            self.nanos.resize(self.len - 1, 0);
            self.nanos.push(nanos as i32);
        }
        Some(())
    }

    #[inline]
    fn push_units(&mut self, units: i64) -> Option<()> {
        let day = if self.spec.is_nanoseconds {
            DAY_US * 1000
        } else {
            DAY_US
        };
        if self.spec.layout == Layout::Time && !(0..day).contains(&units) {
            return None;
        }
        self.push_fixed(units.to_ne_bytes())
    }

    #[inline]
    pub(super) fn push_decimal(&mut self, unscaled: i128, scale: i32) -> Option<()> {
        match self.spec.layout {
            Layout::Decimal => {
                let places = u32::try_from(self.spec.scale.max(0).checked_sub(scale)?).ok()?;
                let number = match (i64::try_from(unscaled), 10_i64.checked_pow(places)) {
                    (Ok(narrow), Some(factor)) => i128::from(narrow) * i128::from(factor), // one instruction
                    _ => unscaled.checked_mul(10_i128.checked_pow(places)?)?,
                };
                (number.unsigned_abs() < DECIMAL_LIMIT).then_some(())?;
                self.push_fixed(number.to_ne_bytes())
            }
            Layout::DecimalText => self.push_decimal_text(unscaled, scale.try_into().ok()?),
            _ => None,
        }
    }

    fn push_decimal_text(&mut self, unscaled: i128, scale: usize) -> Option<()> {
        if scale > TEXT_SCALE_MAX {
            return None;
        }
        if unscaled < 0 {
            self.data.push(b'-');
        }
        let _ = write!(self.data, "{:01$}", unscaled.unsigned_abs(), scale + 1);
        if scale > 0 {
            self.data.insert(self.data.len() - scale, b'.');
        }
        self.push_variable(&[])
    }
}
