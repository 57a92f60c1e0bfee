//! Fills columns from JSON (RFC 8259).
//!
//! A value of another kind than its column is deferred. So is a whole payload that is irregular: invalid, nested very
//! deeply, or with a field twice. Python then converts it, or describes its fault.

use std::collections::HashMap;

use super::{Budget, Column, Deferred, Form, Layout, Outcome, text, too_large};

const DEPTH_MAX: usize = 200;
/// A double holds all integers up to this one.
const EXACT_MAX: u64 = 1 << 53;
/// A double never needs more digits. Python decides about a number that has more.
const DOUBLE_DIGITS_MAX: usize = 17;
/// A struct with more children finds them by a hash table.
const SEARCHED_MAX: usize = 12;

pub fn read(is_strict: bool, payloads: &[&[u8]], column: &mut Column, budget: &mut Budget) -> Outcome<()> {
    let names = Names::new(column);
    let mut reader = Reader {
        data: &[],
        at: 0,
        is_strict,
        budget,
        unescaped: Vec::new(),
    };
    for (row, data) in payloads.iter().enumerate() {
        match reader.payload(data, column, &names) {
            Ok(()) => {}
            Err(Stop::TooLarge) => return Err(too_large()),
            Err(Stop::Irregular) => {
                column.truncate(row);
                column.defer(Deferred::Json(data.to_vec()));
            }
        }
    }
    Ok(())
}

enum Stop {
    Irregular,
    TooLarge,
}

type Step<T> = Result<T, Stop>;

/// The positions of a column's children by name, and the same for each child.
struct Names {
    positions: HashMap<Vec<u8>, usize>,
    children: Vec<Names>,
}

impl Names {
    fn new(column: &Column) -> Self {
        let names = column.children.iter().map(|child| child.spec.name.clone().into_bytes());
        Self {
            positions: names.zip(0..).collect(),
            children: column.children.iter().map(Self::new).collect(),
        }
    }

    /// Fields usually come in the order of the columns, so `expected` is tried first.
    #[inline]
    fn find(&self, children: &[Column], name: &[u8], expected: usize) -> Option<usize> {
        let is_named = |child: &Column| child.spec.name.as_bytes() == name;
        if children.get(expected).is_some_and(is_named) {
            return Some(expected);
        }
        if children.len() <= SEARCHED_MAX {
            return children.iter().position(is_named);
        }
        self.positions.get(name).copied()
    }
}

/// The text of a string between its quotes.
#[derive(Clone, Copy)]
struct Quoted<'d> {
    text: &'d [u8],
    has_escapes: bool,
}

#[derive(Clone, Copy)]
struct Number<'d> {
    text: &'d [u8],
    is_integer: bool,
}

struct Reader<'a, 'd> {
    data: &'d [u8],
    at: usize,
    is_strict: bool,
    budget: &'a mut Budget,
    /// Scratch space for the last string.
    unescaped: Vec<u8>,
}

#[allow(clippy::inline_always)] // a call would cost as much as a token
impl<'d> Reader<'_, 'd> {
    fn payload(&mut self, data: &'d [u8], column: &mut Column, names: &Names) -> Step<()> {
        if !data.is_ascii() && str::from_utf8(data).is_err() {
            return Err(Stop::Irregular);
        }
        (self.data, self.at) = (data, 0);
        self.value(column, names)?;
        self.peek();
        if self.at < data.len() {
            Err(Stop::Irregular)
        } else {
            Ok(())
        }
    }

    #[inline(always)]
    fn value(&mut self, column: &mut Column, names: &Names) -> Step<()> {
        let first = self.peek();
        let start = self.at;
        let pushed = match (first, column.spec.layout) {
            (b'"', _) => {
                let quoted = self.string()?;
                unescaped(quoted, &mut self.unescaped).and_then(|text| column.push_text(text))
            }
            (b'0'..=b'9' | b'-', _) => push_number(self.number()?, column),
            (b't', _) => self.word(b"true").map(|()| column.push_boolean(true))?,
            (b'f', _) => self.word(b"false").map(|()| column.push_boolean(false))?,
            (b'n', _) => return self.word(b"null").map(|()| column.push_null()),
            (b'{', Layout::Struct) => return self.record(column, names),
            (b'{', Layout::Map) | (b'[', Layout::List) => return self.collection(column, names),
            _ => self.skip(0).map(|()| None)?,
        };
        if pushed.is_none() {
            column.defer(Deferred::Json(self.data[start..self.at].to_vec()));
        }
        Ok(())
    }

    fn record(&mut self, column: &mut Column, names: &Names) -> Step<()> {
        let (row, mut expected, mut filled) = (column.len, 0, 0);
        let mut has_other_fields = false;
        let mut has_more = self.open(b'}');
        while has_more {
            let name = unescaped(self.key()?, &mut self.unescaped).ok_or(Stop::Irregular)?;
            match names.find(&column.children, name, expected) {
                Some(at) if column.children[at].len > row => return Err(Stop::Irregular),
                Some(at) => {
                    self.value(&mut column.children[at], &names.children[at])?;
                    expected = at + 1;
                    filled += 1;
                }
                None if self.is_strict && self.peek() != b'n' => return Err(Stop::Irregular),
                None => {
                    self.skip(0)?;
                    has_other_fields = true;
                }
            }
            has_more = self.advance(b'}')?;
        }
        if filled < column.children.len() {
            for child in column.children.iter_mut().filter(|child| child.len == row) {
                match (child.spec.has_aliases && has_other_fields, child.spec.has_default) {
                    (true, _) => return Err(Stop::Irregular),
                    (false, true) => child.defer(Deferred::Default),
                    (false, false) => child.push_null(),
                }
            }
        }
        column.has_other_fields |= has_other_fields;
        column.len += 1;
        Ok(())
    }

    fn collection(&mut self, column: &mut Column, names: &Names) -> Step<()> {
        let is_map = column.spec.layout == Layout::Map;
        let end = if is_map { b'}' } else { b']' };
        let (child, names) = (&mut column.children[0], &names.children[0]);
        let mut has_more = self.open(end);
        while has_more {
            self.budget.spend(column.spec.element_bytes).or(Err(Stop::TooLarge))?;
            if is_map {
                let key = unescaped(self.key()?, &mut self.unescaped);
                let pushed = key.and_then(|key| child.children[0].push_text(key));
                pushed.ok_or(Stop::Irregular)?;
                self.value(&mut child.children[1], &names.children[1])?;
                child.len += 1;
            } else {
                self.value(child, names)?;
            }
            has_more = self.advance(end)?;
        }
        column.close_collection();
        Ok(())
    }

    /// Checks the syntax of a value, and moves past it.
    #[inline(always)]
    fn skip(&mut self, depth: usize) -> Step<()> {
        match self.peek() {
            b'"' => self.string().map(drop),
            b'0'..=b'9' | b'-' => self.number().map(drop),
            b't' => self.word(b"true"),
            b'f' => self.word(b"false"),
            b'n' => self.word(b"null"),
            b'{' if depth < DEPTH_MAX => self.skip_compound(b'}', depth),
            b'[' if depth < DEPTH_MAX => self.skip_compound(b']', depth),
            _ => Err(Stop::Irregular),
        }
    }

    fn skip_compound(&mut self, end: u8, depth: usize) -> Step<()> {
        let mut has_more = self.open(end);
        while has_more {
            if end == b'}' {
                self.key()?;
            }
            self.skip(depth + 1)?;
            has_more = self.advance(end)?;
        }
        Ok(())
    }

    /// Skips whitespace, and returns the next byte, or 0 at the end.
    #[inline(always)]
    fn peek(&mut self) -> u8 {
        loop {
            match self.data.get(self.at) {
                Some(b' ' | b'\n' | b'\r' | b'\t') => self.at += 1,
                Some(byte) => return *byte,
                None => return 0,
            }
        }
    }

    #[inline(always)]
    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == byte;
        self.at += usize::from(is_next);
        is_next
    }

    /// Moves past an opening bracket, and returns whether an item follows.
    #[inline(always)]
    fn open(&mut self, end: u8) -> bool {
        self.at += 1;
        !self.accept(end)
    }

    /// Moves past what follows an item, and returns whether there is another one.
    #[inline(always)]
    fn advance(&mut self, end: u8) -> Step<bool> {
        if self.accept(b',') {
            return Ok(true);
        }
        if self.accept(end) {
            Ok(false)
        } else {
            Err(Stop::Irregular)
        }
    }

    #[inline(always)]
    fn key(&mut self) -> Step<Quoted<'d>> {
        if self.peek() != b'"' {
            return Err(Stop::Irregular);
        }
        let key = self.string()?;
        if self.accept(b':') {
            Ok(key)
        } else {
            Err(Stop::Irregular)
        }
    }

    #[inline(always)]
    fn word(&mut self, word: &[u8]) -> Step<()> {
        if !self.data[self.at..].starts_with(word) {
            return Err(Stop::Irregular);
        }
        self.at += word.len();
        Ok(())
    }

    #[inline(always)]
    fn string(&mut self) -> Step<Quoted<'d>> {
        let start = self.at + 1;
        let (mut end, mut has_escapes) = (start, false);
        loop {
            end += plain_bytes(&self.data[end..]);
            match &self.data[end..] {
                [b'"', ..] => break,
                [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => end += 2,
                [b'\\', b'u', rest @ ..] if code_unit(rest).is_some() => end += 6,
                _ => return Err(Stop::Irregular),
            }
            has_escapes = true;
        }
        self.at = end + 1;
        let text = &self.data[start..end];
        Ok(Quoted { text, has_escapes })
    }

    #[inline(always)]
    fn number(&mut self) -> Step<Number<'d>> {
        let start = self.at;
        self.accept_any(b"-");
        if !self.accept_any(b"0") {
            self.digits()?;
        }
        let whole_end = self.at;
        if self.accept_any(b".") {
            self.digits()?;
        }
        if self.accept_any(b"eE") {
            self.accept_any(b"+-");
            self.digits()?;
        }
        let (text, is_integer) = (&self.data[start..self.at], self.at == whole_end);
        Ok(Number { text, is_integer })
    }

    /// Like `accept`, within a token.
    #[inline(always)]
    fn accept_any<const N: usize>(&mut self, bytes: &[u8; N]) -> bool {
        let next = self.data.get(self.at);
        let is_next = bytes.iter().any(|byte| next == Some(byte));
        self.at += usize::from(is_next);
        is_next
    }

    #[inline(always)]
    fn digits(&mut self) -> Step<()> {
        let count = self.data[self.at..]
            .iter()
            .take_while(|byte| byte.is_ascii_digit())
            .count();
        self.at += count;
        if count > 0 { Ok(()) } else { Err(Stop::Irregular) }
    }
}

/// Returns how many bytes precede the first quote, backslash or control character.
#[inline]
fn plain_bytes(text: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    // Subtracting from each byte sets its high bit if it was smaller. A borrow can only disturb later bytes.
    let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word & (ONES * 0x80);
    let (words, rest) = text.as_chunks::<8>();
    for (at, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let found = below(word, 0x20) | below(word ^ (ONES * 0x22), 1) | below(word ^ (ONES * 0x5C), 1);
        if found != 0 {
            return at * 8 + found.trailing_zeros() as usize / 8;
        }
    }
    let is_plain = |byte: &&u8| !matches!(byte, b'"' | b'\\' | ..0x20);
    words.len() * 8 + rest.iter().take_while(is_plain).count()
}

/// Parses the four digits after `\u`.
fn code_unit(text: &[u8]) -> Option<u16> {
    let append = |unit: u16, byte: &u8| Some(unit << 4 | char::from(*byte).to_digit(16)? as u16);
    text.get(..4)?.iter().try_fold(0, append)
}

/// Returns the UTF-8 of a string, or `None` if it has half of a surrogate pair.
#[inline]
fn unescaped<'a>(quoted: Quoted<'a>, scratch: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    if !quoted.has_escapes {
        return Some(quoted.text);
    }
    scratch.clear();
    unescape(quoted.text, scratch)?;
    Some(scratch)
}

fn unescape(mut text: &[u8], out: &mut Vec<u8>) -> Option<()> {
    loop {
        out.extend_from_slice(text.split_off(..plain_bytes(text))?);
        let (character, size) = match text {
            [] => return Some(()),
            [_, b'u', rest @ ..] => {
                let next = rest[4..].strip_prefix(b"\\u").and_then(code_unit);
                let character = char::decode_utf16(code_unit(rest).into_iter().chain(next))
                    .next()?
                    .ok()?;
                (character, 6 * character.len_utf16())
            }
            [_, b'b', ..] => ('\x08', 2),
            [_, b'f', ..] => ('\x0C', 2),
            [_, b'n', ..] => ('\n', 2),
            [_, b'r', ..] => ('\r', 2),
            [_, b't', ..] => ('\t', 2),
            _ => (char::from(text[1]), 2),
        };
        out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        text = &text[size..];
    }
}

#[inline]
fn push_number(number: Number<'_>, column: &mut Column) -> Option<()> {
    match column.spec.layout {
        Layout::Double => column.push_double(double(number, EXACT_MAX)?),
        Layout::Float => column.push_float(Some(double(number, 1 << 24)? as f32).filter(|float| float.is_finite())?),
        Layout::Decimal | Layout::DecimalText if column.spec.form != Form::Text => {
            text::decimal(number.text).and_then(|(unscaled, scale)| column.push_decimal(unscaled, scale))
        }
        // Python writes a number without an exponent as it was given.
        Layout::JsonText => text::decimal(number.text).and_then(|_| column.push_variable(number.text)),
        _ if !number.is_integer => None,
        _ => match number.text {
            [b'-', digits @ ..] => column.push_signed(0_i64.checked_sub_unsigned(magnitude(digits)?)?),
            digits => column.push_unsigned(magnitude(digits)?),
        },
    }
}

#[inline]
fn magnitude(digits: &[u8]) -> Option<u64> {
    let append = |number: u64, digit: &u8| number.checked_mul(10)?.checked_add(u64::from(digit - b'0'));
    digits.iter().try_fold(0, append)
}

/// Returns the nearest double, unless the number is an integer above `exact_max` or beyond a double's digits or range.
#[inline]
fn double(number: Number<'_>, exact_max: u64) -> Option<f64> {
    if number.is_integer {
        let digits = number.text.strip_prefix(b"-");
        let whole = magnitude(digits.unwrap_or(number.text)).filter(|whole| *whole <= exact_max)? as i64;
        return Some(if digits.is_some() { -whole } else { whole } as f64);
    }
    if number.text.len() > DOUBLE_DIGITS_MAX {
        let mantissa = number.text.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
        let significant = mantissa
            .filter(|byte| byte.is_ascii_digit())
            .skip_while(|digit| **digit == b'0');
        if significant.count() > DOUBLE_DIGITS_MAX {
            return None;
        }
    }
    let parsed = str::from_utf8(number.text).ok()?.parse::<f64>().ok()?;
    let is_zero = || !number.text.iter().any(|byte| matches!(byte, b'1'..=b'9'));
    (parsed.is_normal() || is_zero()).then_some(parsed)
}
