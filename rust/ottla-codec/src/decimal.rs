//! Converts between the text of a decimal and its unscaled number in big-endian two's complement.

use std::fmt::Write;

/// About 39 000 digits. Converting between bytes and digits takes quadratic time.
pub const BYTES_MAX: usize = 16 << 10;
const DIGITS_MAX: usize = 39_000;
/// The largest scale of any supported database.
const SCALE_MAX: u32 = 16_383;
const CHUNK: u64 = 1_000_000_000;

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(u8::from(carry));
    }
}

/// Returns a text such as `-1250E-2`, or what is wrong.
pub fn to_text(unscaled: &[u8], scale: i32) -> Result<String, String> {
    if unscaled.len() > BYTES_MAX {
        let count = unscaled.len();
        return Err(format!(
            "is too large: a decimal has {count} bytes, and at most {BYTES_MAX} are supported"
        ));
    }
    if scale.unsigned_abs() > SCALE_MAX {
        return Err(format!("has the scale {scale}, and at most {SCALE_MAX} is supported"));
    }
    let is_negative = unscaled.first().is_some_and(|byte| *byte >= 0x80);
    let mut text = String::with_capacity(48);
    if unscaled.len() <= 16 {
        let append = |number: i128, byte: &u8| number << 8 | i128::from(*byte);
        let _ = write!(text, "{}", unscaled.iter().fold(-i128::from(is_negative), append));
    } else {
        let mut magnitude = unscaled.to_vec();
        if is_negative {
            negate(&mut magnitude);
            text.push('-');
        }
        let mut chunks = vec![0]; // of nine digits, from the lowest
        for word in magnitude.rchunks(4).rev() {
            let mut carry = word.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
            for chunk in &mut chunks {
                carry += *chunk << 32;
                (*chunk, carry) = (carry % CHUNK, carry / CHUNK);
            }
            while carry > 0 {
                chunks.push(carry % CHUNK);
                carry /= CHUNK;
            }
        }
        for chunk in chunks.iter().rev() {
            let _ = write!(text, "{chunk:09}");
        }
    }
    let _ = write!(text, "E{}", -scale);
    Ok(text)
}

/// A finite decimal.
pub struct Digits {
    is_negative: bool,
    /// Without leading zeros, so zero has none.
    text: Vec<u8>,
    /// The number of places.
    pub scale: i32,
}

impl Digits {
    /// Parses what Python's `str` returns for a `Decimal`. Returns `None` if it is not finite or beyond the limits.
    pub fn parse(text: &str) -> Option<Self> {
        let (number, exponent) = text.split_once(['E', 'e']).unwrap_or((text, "0"));
        let unsigned = number.trim_start_matches('-');
        let (whole, places) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let all = whole.bytes().chain(places.bytes());
        let digits: Vec<u8> = all.skip_while(|digit| *digit == b'0').collect();
        let scale = i32::try_from(places.len()).ok()?.checked_sub(exponent.parse().ok()?)?;
        let is_valid = digits.len() <= DIGITS_MAX && digits.iter().all(u8::is_ascii_digit);
        (is_valid && scale.unsigned_abs() <= SCALE_MAX).then_some(Self {
            is_negative: unsigned.len() < number.len(),
            text: digits,
            scale,
        })
    }

    /// The number of digits.
    pub fn precision(&self) -> usize {
        self.text.len().max(1)
    }

    /// Returns whether the value is exact with this scale, and within the limits.
    pub fn fits(&self, scale: i32) -> bool {
        let zeros = self.text.iter().rev().take_while(|digit| **digit == b'0').count();
        let added = i64::from(scale) - i64::from(self.scale);
        let is_exact = -added <= zeros as i64 && self.text.len() as i64 + added <= DIGITS_MAX as i64;
        scale.unsigned_abs() <= SCALE_MAX && (self.text.is_empty() || is_exact)
    }

    /// Returns the same value with another scale, if it `fits`.
    pub fn rescaled(mut self, scale: i32) -> Option<Self> {
        self.fits(scale).then(|| {
            if !self.text.is_empty() {
                let count = self.text.len() as i32 + scale - self.scale;
                self.text.resize(count as usize, b'0');
            }
            Self { scale, ..self }
        })
    }

    /// Returns the unscaled number in the fewest bytes.
    pub fn unscaled(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.text.len() / 2 + 2];
        for chunk in self.text.chunks(16) {
            let factor = 10_u64.pow(chunk.len() as u32);
            let mut carry = chunk
                .iter()
                .fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
            for byte in bytes.iter_mut().rev() {
                carry += u64::from(*byte) * factor;
                (*byte, carry) = (carry as u8, carry >> 8);
            }
        }
        if self.is_negative {
            negate(&mut bytes);
        }
        let is_padding = |pair: &&[u8]| pair[0] == if pair[1] < 0x80 { 0 } else { 0xFF };
        let padding = bytes.windows(2).take_while(is_padding).count();
        bytes.drain(..padding);
        bytes
    }
}
