//! Decodes many payloads into the buffers of Arrow columns, without a value in between.
//!
//! Python describes the columns that it wants (`Spec`), and a reader fills them. A field without a column is skipped.
//! The readers convert only the values whose meaning leaves no choice, such as a number that fits its column. Every
//! other cell is *deferred*: it is null in the buffers, and Python converts it by the rules that apply to single
//! values. So those rules and their error messages exist once.

mod avro;
mod cells;
mod json;
mod protobuf;
mod text;

use std::collections::HashSet;

use crate::{Fault, Node, Problem, fail};

/// A map with more keys is searched for a repeated one by hashing.
const COMPARED_MAX: usize = 16;

/// A plan without the objects of its builder. The loops are then compiled here, and not in each caller.
pub type Plan = [Node<()>];

/// The columns would take more bytes than their limit.
#[derive(Debug)]
pub struct TooLarge;

/// A result of the readers.
pub type Outcome<T> = crate::Outcome<T, TooLarge>;

/// The Arrow type of a column.
#[allow(missing_docs)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// Any type. All cells are null or deferred.
    #[default]
    Deferred,
    Boolean,
    Int,
    Long,
    Unsigned,
    Float,
    Double,
    Bytes,
    Text,
    /// Any value of JSON as text, in which a string has no quotes unless it would then read as another value.
    JsonText,
    /// 38 digits.
    Decimal,
    /// A decimal as text without an exponent.
    DecimalText,
    Date,
    Time,
    Timestamp,
    /// Its one child has the elements.
    List,
    /// Its one child is a struct of `key` and `value`.
    Map,
    Struct,
    /// A struct with a child for each branch of an Avro union, except for null.
    Union,
}

impl Layout {
    /// Every layout.
    pub const ALL: [Self; 19] = [
        Self::Deferred,
        Self::Boolean,
        Self::Int,
        Self::Long,
        Self::Unsigned,
        Self::Float,
        Self::Double,
        Self::Bytes,
        Self::Text,
        Self::JsonText,
        Self::Decimal,
        Self::DecimalText,
        Self::Date,
        Self::Time,
        Self::Timestamp,
        Self::List,
        Self::Map,
        Self::Struct,
        Self::Union,
    ];

    /// Returns the bytes of a cell in `Column::data`, or 0 if that is not fixed. A boolean takes one until `finish`.
    fn width(self) -> usize {
        match self {
            Self::Boolean => 1,
            Self::Int | Self::Float | Self::Date => 4,
            Self::Long | Self::Unsigned | Self::Double | Self::Time | Self::Timestamp => 8,
            Self::Decimal => 16,
            _ => 0,
        }
    }

    fn has_offsets(self) -> bool {
        self.is_collection() || matches!(self, Self::Bytes | Self::Text | Self::JsonText | Self::DecimalText)
    }

    fn is_collection(self) -> bool {
        matches!(self, Self::List | Self::Map)
    }
}

/// How a date, a time or a decimal is stored. A cell in any other form is deferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// A number of units. For a decimal, its unscaled bytes or a number of JSON.
    #[default]
    Number,
    /// ISO 8601, or the digits of a decimal.
    Text,
    /// A decimal as a number or a string of JSON.
    Either,
    /// One of Protobuf's well-known messages.
    Message,
}

/// Describes a column. `python/ottla/_columns/builder.py` derives it from a type.
#[derive(Clone, Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // they are independent
pub struct Spec {
    /// See `Layout`.
    pub layout: Layout,
    /// The name of its field.
    pub name: String,
    /// See `Form`.
    pub form: Form,
    /// The places of a decimal.
    pub scale: i32,
    /// The column's units in each stored unit of a time.
    pub factor: i64,
    /// Whether a time is in nanoseconds instead of microseconds.
    pub is_nanoseconds: bool,
    /// Whether a time in microseconds may have more digits, which go to `Column::nanos`.
    pub has_nanos: bool,
    /// Whether a field that JSON lacks has another value than null.
    pub has_default: bool,
    /// Whether JSON may have the field under another name.
    pub has_aliases: bool,
    /// The most that an element of a list or a map takes in its columns.
    pub element_bytes: usize,
}

/// A cell that the caller converts.
#[derive(Debug)]
pub enum Deferred {
    /// What a node of the plan reads. Protobuf's numbers are in `bits`.
    #[allow(missing_docs)]
    Encoded { node: usize, bits: u64, bytes: Vec<u8> },
    /// A number of Avro as it is stored.
    Number(i64),
    /// The text of a value of JSON, which may be invalid.
    Json(Vec<u8>),
    /// The default of a field that JSON lacks.
    Default,
}

/// A column and its buffers, which are in Arrow's layout after `read`.
#[derive(Debug, Default)]
pub struct Column {
    /// What it holds.
    pub spec: Spec,
    /// See `Layout`.
    pub children: Vec<Column>,
    /// The number of cells.
    pub len: usize,
    /// A bit for each cell that is valid. It is empty if all are. Until `finish`, a bit is set for null instead.
    pub validity: Vec<u8>,
    /// Where each cell begins in `data` or in the child, and where the last one ends.
    pub offsets: Vec<i32>,
    /// The values.
    pub data: Vec<u8>,
    /// Each time's fraction of a second, or 0 if microseconds suffice. It is empty if they suffice for all.
    pub nanos: Vec<i32>,
    /// The deferred cells, by ascending position.
    pub deferred: Vec<(usize, Deferred)>,
    /// Whether a map has a key twice. The caller keeps the last value.
    pub has_repeated_keys: bool,
    /// Whether an object of JSON has a field for which this struct has no child.
    pub has_other_fields: bool,
    links: Option<Links>,
}

/// Which child of a struct takes which field of a plan's record.
#[derive(Debug)]
struct Links {
    by_part: Vec<Option<usize>>,
    /// The children that no field fills.
    absent: Vec<usize>,
}

impl Links {
    fn new(children: &[Column], record: &Node<()>) -> Self {
        let mut by_name = std::collections::HashMap::with_capacity(children.len());
        by_name.extend(children.iter().enumerate().map(|(at, child)| (&child.spec.name, at)));
        let by_part = record.parts.iter().map(|part| by_name.remove(&part.label)).collect();
        let absent = by_name.into_values().collect();
        Self { by_part, absent }
    }
}

/// The format of the payloads, with a valid plan for it.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    /// Avro.
    Avro(&'a Plan),
    /// Protobuf, without the position of the message type.
    Protobuf(&'a Plan),
    /// JSON. If it is strict, a payload with a field that has no column is deferred.
    #[allow(missing_docs)]
    Json { is_strict: bool },
}

/// The bytes that the elements of lists and maps may still take. Nulls take space in a column, but not in a payload.
pub struct Budget(pub usize);

impl Budget {
    #[inline]
    fn spend(&mut self, bytes: usize) -> Outcome<()> {
        self.0 = self.0.checked_sub(bytes).ok_or_else(too_large)?;
        Ok(())
    }
}

#[cold]
#[allow(clippy::unnecessary_box_returns)] // `Outcome` holds it boxed
fn too_large() -> Box<Fault<TooLarge>> {
    Fault::of(Problem::Other(TooLarge))
}

/// Returns the cells of an Arrow column of bytes from `start` on, or `None` if an offset is out of range.
pub fn payloads<'a>(offsets: &[u8], data: &'a [u8], start: usize) -> Option<Vec<&'a [u8]>> {
    let offset = |bytes: [u8; 4]| u32::from_ne_bytes(bytes) as usize;
    let mut cells = Vec::with_capacity(offsets.len() / 4);
    for pair in offsets.as_chunks().0.windows(2) {
        cells.push(data.get(offset(pair[0])..offset(pair[1]))?.get(start..)?);
    }
    Some(cells)
}

/// Copies what follows a prefix in each payload into a new column of bytes, whose buffers must have that size.
pub fn copy_after(prefix_bytes: usize, payloads: &[&[u8]], offsets: &mut [u8], data: &mut [u8]) {
    let (offsets, mut end) = (offsets.as_chunks_mut().0, 0);
    offsets[0] = [0; 4];
    for (offset, payload) in offsets[1..].iter_mut().zip(payloads) {
        let rest = &payload[prefix_bytes..];
        data[end..end + rest.len()].copy_from_slice(rest);
        end += rest.len();
        *offset = (end as i32).to_ne_bytes();
    }
}

/// Returns the bytes that follow a prefix in the payloads, or `None` unless all of them have it.
pub fn bytes_after(prefix: &[u8], payloads: &[&[u8]]) -> Option<usize> {
    let after = |payload: &&[u8]| {
        let (start, rest) = payload.split_at_checked(prefix.len())?;
        // A prefix is too short to be worth a call of `memcmp`.
        start
            .iter()
            .zip(prefix)
            .all(|(one, other)| one == other)
            .then_some(rest.len())
    };
    payloads.iter().map(after).sum()
}

/// Fills a new column with a cell for each payload. After a fault, the column is unusable.
pub fn read(source: Source<'_>, payloads: &[&[u8]], column: &mut Column, budget: &mut Budget) -> Outcome<()> {
    column.reserve(payloads.len());
    match source {
        Source::Avro(plan) => avro::read(plan, payloads, column, budget)?,
        Source::Protobuf(plan) => protobuf::read(plan, payloads, column, budget)?,
        Source::Json { is_strict } => json::read(is_strict, payloads, column, budget)?,
    }
    column.finish()
}

impl Column {
    /// Creates an empty column. Returns `None` unless it has the children that its layout needs.
    pub fn new(spec: Spec, children: Vec<Self>) -> Option<Self> {
        let is_entry = |child: &Self| child.spec.layout == Layout::Struct && child.children.len() == 2;
        let is_valid = match spec.layout {
            Layout::List => children.len() == 1,
            Layout::Map => children.len() == 1 && is_entry(&children[0]),
            Layout::Struct | Layout::Union => true,
            _ => children.is_empty(),
        };
        let offsets = if spec.layout.has_offsets() { vec![0] } else { Vec::new() };
        is_valid.then(|| Self {
            spec,
            children,
            offsets,
            ..Self::default()
        })
    }

    fn reserve(&mut self, count: usize) {
        self.data.reserve(count * self.spec.layout.width());
        if self.spec.layout.has_offsets() {
            self.offsets.reserve(count);
        } else {
            self.children.iter_mut().for_each(|child| child.reserve(count));
        }
    }

    fn push_null(&mut self) {
        self.validity.resize(self.len / 8 + 1, 0);
        self.validity[self.len / 8] |= 1 << (self.len % 8);
        if let Some(&end) = self.offsets.last() {
            self.offsets.push(end);
        } else {
            self.data.resize(self.data.len() + self.spec.layout.width(), 0);
            self.children.iter_mut().for_each(Self::push_null);
        }
        self.len += 1;
    }

    fn defer(&mut self, cell: Deferred) {
        self.deferred.push((self.len, cell));
        self.push_null();
    }

    /// Adds a list or a map of the elements that its child has gained.
    #[inline]
    fn close_collection(&mut self) {
        let entries = &self.children[0];
        if self.spec.layout == Layout::Map && !self.has_repeated_keys {
            let start = self.offsets[self.len] as usize;
            self.has_repeated_keys = entries.children[0].has_repeats(start);
        }
        self.offsets.push(entries.len as i32);
        self.len += 1;
    }

    /// Returns whether two of the cells from this position on may be equal.
    fn has_repeats(&self, start: usize) -> bool {
        let width = self.spec.layout.width();
        let cell = |at: usize| match self.offsets.get(at..at + 2) {
            Some(ends) => self.data.get(ends[0] as usize..ends[1] as usize),
            None => self.data.get(at * width..(at + 1) * width),
        };
        if self.deferred.last().is_some_and(|(at, _)| *at >= start) {
            return true;
        }
        if self.len.saturating_sub(start) <= COMPARED_MAX {
            return (start..self.len).any(|at| (start..at).any(|earlier| cell(earlier) == cell(at)));
        }
        let mut seen = HashSet::with_capacity(self.len - start);
        !(start..self.len).all(|at| seen.insert(cell(at)))
    }

    /// Removes the cells from this position on, and whatever an unfinished cell has added to the children.
    fn truncate(&mut self, len: usize) {
        self.len = len;
        self.validity.truncate(len / 8 + 1);
        if let Some(last) = self.validity.get_mut(len / 8) {
            *last &= (1 << (len % 8)) - 1;
        }
        self.nanos.truncate(len);
        self.deferred
            .truncate(self.deferred.partition_point(|(at, _)| *at < len));
        self.offsets.truncate(len + 1);
        let end = self.offsets.last().map(|end| *end as usize);
        self.data.truncate(end.unwrap_or(len * self.spec.layout.width()));
        for child in &mut self.children {
            child.truncate(end.unwrap_or(len));
        }
    }

    fn finish(&mut self) -> Outcome<()> {
        let largest = self.len.max(if self.offsets.is_empty() { 0 } else { self.data.len() });
        if i32::try_from(largest).is_err() {
            return Err(too_large()); // an offset has wrapped around
        }
        if matches!(self.spec.layout, Layout::Text | Layout::JsonText) && !self.is_utf8() {
            return fail("is not UTF-8");
        }
        if !self.validity.is_empty() {
            self.validity.resize(self.len / 8 + 1, 0);
            self.validity.iter_mut().for_each(|byte| *byte = !*byte);
        }
        if !self.nanos.is_empty() {
            self.nanos.resize(self.len, 0);
        }
        if self.spec.layout == Layout::Boolean {
            let packed = |cells: &[u8]| cells.iter().rev().fold(0, |byte, cell| byte << 1 | cell);
            self.data = self.data.chunks(8).map(packed).collect();
        }
        for child in &mut self.children {
            child.finish().map_err(|fault| match child.spec.name.as_str() {
                "" => fault,
                name => fault.within(name),
            })?;
        }
        Ok(())
    }

    fn is_utf8(&self) -> bool {
        // Two invalid cells can be the halves of one character.
        let has_whole_cells = |text: &str| self.offsets.iter().all(|at| text.is_char_boundary(*at as usize));
        self.data.is_ascii() || str::from_utf8(&self.data).is_ok_and(has_whole_cells)
    }
}
