//! Reads Avro and Protobuf by a plan: a list of nodes that Python derives once from a schema, or from a pair of them.
//!
//! Schemas and data are both untrusted, so the depth and the number of values have limits. `Build` creates the values.
//! `C` is an object of the builder that the plan holds, such as the name of a field.

pub mod avro;
pub mod calendar;
pub mod columns;
pub mod decimal;
pub mod protobuf;

/// What a node reads or writes. `python/ottla/_schemas/formats/plan.py` describes each.
#[allow(missing_docs)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    UnsignedInt,
    UnsignedLong,
    Float,
    Double,
    Bytes,
    String,
    Uuid,
    Decimal,
    Date,
    Time,
    Timestamp,
    LocalTimestamp,
    Enum,
    Array,
    Map,
    Record,
    Union,
    Call,
    Default,
    Fail,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 24] = [
        Self::Null,
        Self::Boolean,
        Self::Int,
        Self::Long,
        Self::UnsignedInt,
        Self::UnsignedLong,
        Self::Float,
        Self::Double,
        Self::Bytes,
        Self::String,
        Self::Uuid,
        Self::Decimal,
        Self::Date,
        Self::Time,
        Self::Timestamp,
        Self::LocalTimestamp,
        Self::Enum,
        Self::Array,
        Self::Map,
        Self::Record,
        Self::Union,
        Self::Call,
        Self::Default,
        Self::Fail,
    ];
}

/// How a field occurs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Once. Protobuf omits its zero value.
    One,
    /// The reader's schema lacks it.
    Skipped,
    /// At most once.
    Optional,
    /// Any number of times.
    Repeated,
    /// Any number of times, written as one block.
    Packed,
    /// As records of a key and a value.
    Entries,
}

/// How Protobuf encodes a number or a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// A varint, or a length and the content.
    Plain,
    /// A varint with the sign in its lowest bit.
    Zigzag,
    /// Four or eight bytes.
    Fixed,
    /// An enum whose unknown numbers are ignored.
    Closed,
}

/// One step of a plan.
pub struct Node<C> {
    /// What it does.
    pub kind: Kind,
    /// Fields, branches, symbols, or the one inner node. Protobuf's are sorted by number.
    pub parts: Vec<Part<C>>,
    /// The template of a record, or the function of a call.
    pub object: C,
    /// The type in words, or the text of a failure.
    pub label: String,
    /// The size of Avro's `fixed`.
    pub size: Option<usize>,
    /// The microseconds per unit of a time.
    pub unit_us: i64,
    /// The places of a decimal.
    pub scale: Option<i32>,
    /// The limit for the digits of a decimal that is written.
    pub precision: Option<usize>,
    /// See `Encoding`.
    pub encoding: Encoding,
    /// The encoded value of a default.
    pub data: Vec<u8>,
}

/// A field, a branch or a symbol.
pub struct Part<C> {
    /// The index of its node.
    pub node: usize,
    /// Its name, as an object.
    pub name: C,
    /// Its name, for errors.
    pub label: String,
    /// See `Shape`.
    pub shape: Shape,
    /// Its number in Protobuf.
    pub number: i64,
    /// Protobuf's `oneof`, counted from 1.
    pub oneof: usize,
    /// Whether Protobuf delimits it with tags instead of a length.
    pub is_group: bool,
    /// The value that is written if it is missing.
    pub default: Option<C>,
}

impl<C> Node<C> {
    /// Returns a copy without the objects of the builder.
    pub fn without_objects(&self) -> Node<()> {
        let part = |part: &Part<C>| Part {
            node: part.node,
            name: (),
            label: part.label.clone(),
            shape: part.shape,
            number: part.number,
            oneof: part.oneof,
            is_group: part.is_group,
            default: None,
        };
        Node {
            kind: self.kind,
            parts: self.parts.iter().map(part).collect(),
            object: (),
            label: self.label.clone(),
            size: self.size,
            unit_us: self.unit_us,
            scale: self.scale,
            precision: self.precision,
            encoding: self.encoding,
            data: self.data.clone(),
        }
    }
}

/// Returns whether all indexes are in range and each node has the parts that its kind needs. Readers rely on it.
pub fn is_valid<C>(plan: &[Node<C>]) -> bool {
    let is_entry = |node: &Node<C>| node.kind == Kind::Record && node.parts.len() == 2;
    let has_node = |part: &Part<C>| {
        plan.get(part.node)
            .is_some_and(|node| part.shape != Shape::Entries || is_entry(node))
    };
    let is_complete = |node: &Node<C>| {
        let has_one = matches!(node.kind, Kind::Array | Kind::Map | Kind::Call | Kind::Default);
        node.unit_us > 0 && (!has_one || node.parts.len() == 1) && node.parts.iter().all(has_node)
    };
    !plan.is_empty() && plan.iter().all(is_complete)
}

/// A value without parts. Dates and times are within the years 1 to 9999.
#[allow(missing_docs)]
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Atom<'a> {
    Null,
    Boolean(bool),
    Signed(i64),
    Unsigned(u64),
    Float(f64),
    Bytes(&'a [u8]),
    /// Not yet checked to be UTF-8.
    Text(&'a [u8]),
    /// Not yet checked to be the text of a UUID.
    Uuid(&'a [u8]),
    /// Such as `-1250E-2`.
    Decimal(&'a str),
    Date(calendar::Date),
    /// Microseconds since midnight.
    Time(i64),
    /// A date, a time as above, and whether they are in UTC instead of a local time.
    Timestamp(calendar::Date, i64, bool),
}

/// Why a value cannot be read or written, and in which field.
#[derive(Debug)]
pub struct Fault<E> {
    /// What is wrong.
    pub problem: Problem<E>,
    /// The names of the enclosing fields, from the innermost.
    pub path: Vec<String>,
}

/// See `Fault`.
#[derive(Debug)]
pub enum Problem<E> {
    /// A predicate, such as "is not UTF-8".
    Text(String),
    /// An error of the builder.
    Other(E),
}

/// The fault is boxed, so that results are small.
pub type Outcome<T, E> = Result<T, Box<Fault<E>>>;

impl<E> Fault<E> {
    /// Creates a fault without a field.
    #[cold]
    pub fn of(problem: Problem<E>) -> Box<Self> {
        let path = Vec::new();
        Box::new(Self { problem, path })
    }

    /// Adds an enclosing field.
    #[cold]
    #[must_use]
    pub fn within(mut self: Box<Self>, field: &str) -> Box<Self> {
        self.path.push(field.chars().take(100).collect());
        self
    }
}

/// Fails with a predicate.
#[cold]
pub fn fail<T, E>(text: impl Into<String>) -> Outcome<T, E> {
    Err(Fault::of(Problem::Text(text.into())))
}

/// Creates the values that a reader finds.
#[allow(missing_docs)]
pub trait Build {
    type Constant;
    type Value;
    type Error;

    fn atom(&self, atom: Atom<'_>) -> Built<Self>;
    fn constant(&self, constant: &Self::Constant) -> Self::Value;
    fn call(&self, function: &Self::Constant, value: Self::Value) -> Built<Self>;
    fn array(&self, items: Vec<Self::Value>) -> Built<Self>;
    /// A copy of the template, in which all fields are null, or else an empty map.
    fn mapping(&self, template: Option<&Self::Constant>) -> Built<Self>;
    fn set(&self, mapping: &Self::Value, key: Self::Value, value: Self::Value) -> Outcome<(), Self::Error>;
}

/// A value of a builder, or a fault.
pub type Built<B> = Outcome<<B as Build>::Value, <B as Build>::Error>;

#[inline]
fn take<'a, E>(data: &mut &'a [u8], count: usize) -> Outcome<&'a [u8], E> {
    data.split_off(..count)
        .map_or_else(|| fail("is incomplete: the bytes end too early"), Ok)
}

#[inline]
fn take_array<const N: usize, E>(data: &mut &[u8]) -> Outcome<[u8; N], E> {
    Ok(take(data, N)?.try_into().expect("N bytes"))
}

#[inline]
fn varint<E>(data: &mut &[u8]) -> Outcome<u64, E> {
    if let [byte @ ..0x80, rest @ ..] = *data {
        *data = rest;
        return Ok(u64::from(*byte));
    }
    long_varint(data)
}

fn long_varint<E>(data: &mut &[u8]) -> Outcome<u64, E> {
    let mut number = 0;
    for (at, byte) in data.iter().take(10).enumerate() {
        number |= u64::from(byte & 0x7F) << (at * 7);
        if *byte < 0x80 {
            *data = &data[at + 1..];
            return Ok(number);
        }
    }
    take(data, 10)?;
    fail("has a number of more than ten bytes")
}

#[inline]
fn from_zigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

fn decimal_of<B: Build>(build: &B, unscaled: &[u8], scale: i32) -> Built<B> {
    match decimal::to_text(unscaled, scale) {
        Ok(text) => build.atom(Atom::Decimal(&text)),
        Err(problem) => fail(problem),
    }
}
