//! Protobuf's binary encoding, read as Google's libraries read it.
//!
//! The last value of a field counts, and the parts of a message are merged. A field whose number or wire type the
//! schema lacks is ignored.

use std::borrow::Cow;

use crate::calendar::{Date, timestamp};
use crate::{
    Atom, Build, Built, Encoding, Kind, Node, Outcome, Part, Shape, decimal_of, fail, from_zigzag, take, take_array,
    varint,
};

/// The limit for nested messages, as in Google's libraries.
pub const DEPTH_MAX: usize = 100;

/// The wire types.
#[allow(missing_docs)]
pub mod wire {
    pub const VARINT: u64 = 0;
    pub const FIXED64: u64 = 1;
    pub const LENGTH: u64 = 2;
    pub const GROUP: u64 = 3;
    pub const GROUP_END: u64 = 4;
    pub const FIXED32: u64 = 5;
}

/// Returns how many fields a message of this size may have. An empty message takes two bytes, and yields all its fields.
pub fn fields_max(bytes: usize) -> usize {
    100_000 + 8 * bytes
}

/// Returns the wire type of a node's values. A call stands for a message or a text.
#[inline]
pub fn wire_type<C>(node: &Node<C>) -> u64 {
    match (node.kind, node.encoding) {
        (Kind::Float, _) | (Kind::Int | Kind::UnsignedInt, Encoding::Fixed) => wire::FIXED32,
        (Kind::Double, _) | (Kind::Long | Kind::UnsignedLong, Encoding::Fixed) => wire::FIXED64,
        (Kind::Boolean | Kind::Enum | Kind::Int | Kind::UnsignedInt | Kind::Long | Kind::UnsignedLong, _) => {
            wire::VARINT
        }
        _ => wire::LENGTH,
    }
}

/// Reads a message with the first node of a valid plan.
pub fn read<B: Build>(plan: &[Node<B::Constant>], build: &B, data: &[u8]) -> Built<B> {
    read_node(plan, build, 0, 0, data)
}

/// Like `read`, with the node at this index. A number is given as its bits.
pub fn read_node<B: Build>(plan: &[Node<B::Constant>], build: &B, index: usize, bits: u64, data: &[u8]) -> Built<B> {
    let fields_left = fields_max(data.len());
    Reader {
        plan,
        build,
        fields_left,
    }
    .value(index, bits, data, 0)
}

/// One occurrence of a field. It has bits or bytes, depending on its wire type.
#[derive(Clone, Copy, Default)]
pub(crate) struct Item<'a> {
    pub number: i64,
    pub wire: u64,
    pub bits: u64,
    pub bytes: &'a [u8],
}

#[allow(clippy::inline_always)] // a call would cost as much as the number
#[inline(always)]
pub(crate) fn bits<E>(data: &mut &[u8], wire: u64) -> Outcome<u64, E> {
    match wire {
        wire::VARINT => varint(data),
        wire::FIXED64 => take_array(data).map(u64::from_le_bytes),
        wire::FIXED32 => take_array(data).map(u32::from_le_bytes).map(u64::from),
        _ => fail("has an invalid wire type"),
    }
}

/// Reads a field, or the end of the group with the number `open`.
#[allow(clippy::inline_always)] // a call would cost as much as the field
#[inline(always)]
pub(crate) fn item<'a, E>(data: &mut &'a [u8], open: i64, depth: usize) -> Outcome<Item<'a>, E> {
    let tag = varint(data)?;
    let (number, wire) = ((tag >> 3) as i64, tag & 7);
    let mut found = Item {
        number,
        wire,
        ..Item::default()
    };
    match wire {
        _ if !(1..1 << 29).contains(&number) => return fail("has an invalid field number"),
        wire::LENGTH => found.bytes = varint(data).and_then(|size| take(data, size as usize))?,
        wire::GROUP => found.bytes = group(data, number, depth)?,
        wire::GROUP_END if number == open => {}
        _ => found.bits = bits(data, wire)?,
    }
    Ok(found)
}

/// Reads the content of a group, and its end.
#[inline(never)]
fn group<'a, E>(data: &mut &'a [u8], number: i64, depth: usize) -> Outcome<&'a [u8], E> {
    if depth >= DEPTH_MAX {
        return fail("is nested too deeply");
    }
    let (all, mut size) = (*data, 0);
    while item(data, number, depth + 1)?.wire != wire::GROUP_END {
        size = all.len() - data.len();
    }
    Ok(&all[..size])
}

/// What a message has for one field.
enum Slot<'a, V> {
    Empty,
    One(u64, Cow<'a, [u8]>),
    Many(Vec<V>),
}

struct Reader<'a, B: Build> {
    plan: &'a [Node<B::Constant>],
    build: &'a B,
    fields_left: usize,
}

pub(crate) fn symbol<C>(node: &Node<C>, bits: u64) -> Option<&Part<C>> {
    let at = node
        .parts
        .binary_search_by_key(&i64::from(bits as i32), |part| part.number);
    at.ok().map(|at| &node.parts[at])
}

#[inline]
pub(crate) fn is_ignored<C>(node: &Node<C>, bits: u64) -> bool {
    node.encoding == Encoding::Closed && symbol(node, bits).is_none()
}

impl<B: Build> Reader<'_, B> {
    fn value(&mut self, index: usize, bits: u64, bytes: &[u8], depth: usize) -> Built<B> {
        let (node, build) = (&self.plan[index], self.build);
        build.atom(match (node.kind, node.encoding) {
            (Kind::Boolean, _) => Atom::Boolean(bits != 0),
            (Kind::Int, Encoding::Zigzag) => Atom::Signed(from_zigzag(bits & 0xFFFF_FFFF)),
            (Kind::Long, Encoding::Zigzag) => Atom::Signed(from_zigzag(bits)),
            (Kind::Int, _) => Atom::Signed((bits as i32).into()),
            (Kind::Long, _) => Atom::Signed(bits as i64),
            (Kind::UnsignedInt, _) => Atom::Unsigned(bits & 0xFFFF_FFFF),
            (Kind::UnsignedLong, _) => Atom::Unsigned(bits),
            (Kind::Float, _) => Atom::Float(f32::from_bits(bits as u32).into()),
            (Kind::Double, _) => Atom::Float(f64::from_bits(bits)),
            (Kind::Bytes, _) => Atom::Bytes(bytes),
            (Kind::String, _) => Atom::Text(bytes),
            (Kind::Enum, _) => {
                return match symbol(node, bits) {
                    Some(part) => Ok(build.constant(&part.name)),
                    None => build.atom(Atom::Text((bits as i32).to_string().as_bytes())),
                };
            }
            // A call is always around a message, so it counts half.
            _ if depth > 2 * DEPTH_MAX => return fail("is nested too deeply"),
            (Kind::Call, _) => return build.call(&node.object, self.value(node.parts[0].node, 0, bytes, depth + 1)?),
            (Kind::Record, _) => return self.message(node, bytes, (depth + 2) & !1),
            (Kind::Decimal | Kind::Date | Kind::Time | Kind::Timestamp, _) => return logical(node.kind, build, bytes),
            _ => return fail(&node.label),
        })
    }

    fn message(&mut self, node: &Node<B::Constant>, data: &[u8], depth: usize) -> Built<B> {
        let build = self.build;
        let record = build.mapping(Some(&node.object))?;
        for (part, slot) in node.parts.iter().zip(self.slots(node, data, depth)?) {
            if part.shape != Shape::Skipped && !(part.shape == Shape::Optional && matches!(slot, Slot::Empty)) {
                let value = self.field(part, slot, depth);
                let value = value.map_err(|fault| fault.within(&part.label))?;
                build.set(&record, build.constant(&part.name), value)?;
            }
        }
        Ok(record)
    }

    fn field(&mut self, part: &Part<B::Constant>, slot: Slot<'_, B::Value>, depth: usize) -> Built<B> {
        match (part.shape, slot) {
            (_, Slot::One(bits, bytes)) => self.value(part.node, bits, &bytes, depth),
            (Shape::Entries, slot) => {
                let map = self.build.mapping(None)?;
                if let Slot::Many(items) = slot {
                    let mut items = items.into_iter();
                    while let (Some(key), Some(value)) = (items.next(), items.next()) {
                        self.build.set(&map, key, value)?;
                    }
                }
                Ok(map)
            }
            (_, Slot::Many(items)) => self.build.array(items),
            (Shape::Repeated | Shape::Packed, Slot::Empty) => self.build.array(Vec::new()),
            (_, Slot::Empty) => self.value(part.node, 0, &[], depth),
        }
    }

    fn slots<'d>(
        &mut self,
        node: &Node<B::Constant>,
        mut data: &'d [u8],
        depth: usize,
    ) -> Outcome<Vec<Slot<'d, B::Value>>, B::Error> {
        let Some(left) = self.fields_left.checked_sub(node.parts.len()) else {
            return fail("expands to more than 8 fields per byte");
        };
        self.fields_left = left;
        let mut slots: Vec<_> = node.parts.iter().map(|_| Slot::Empty).collect();
        let mut chosen: Vec<Option<usize>> = Vec::new(); // by oneof
        while !data.is_empty() {
            let found = item(&mut data, 0, depth / 2)?;
            let Ok(at) = node.parts.binary_search_by_key(&found.number, |part| part.number) else {
                continue;
            };
            let part = &node.parts[at];
            let is_kept = self.add(part, &mut slots[at], found, depth);
            if is_kept.map_err(|fault| fault.within(&part.label))? && part.oneof > 0 {
                chosen.resize(chosen.len().max(part.oneof), None);
                if let Some(earlier) = chosen[part.oneof - 1].replace(at).filter(|earlier| *earlier != at) {
                    slots[earlier] = Slot::Empty;
                }
            }
        }
        Ok(slots)
    }

    /// Returns whether the slot has a new single value.
    fn add<'d>(
        &mut self,
        part: &Part<B::Constant>,
        slot: &mut Slot<'d, B::Value>,
        found: Item<'d>,
        depth: usize,
    ) -> Outcome<bool, B::Error> {
        let node = &self.plan[part.node];
        let wire = if part.is_group { wire::GROUP } else { wire_type(node) };
        let has_bytes = matches!(wire, wire::LENGTH | wire::GROUP);
        let mut push = |value| match slot {
            Slot::Many(items) => items.push(value),
            _ => *slot = Slot::Many(vec![value]),
        };
        match part.shape {
            Shape::Repeated | Shape::Packed if found.wire == wire::LENGTH && !has_bytes => {
                let mut block = found.bytes;
                while !block.is_empty() {
                    let bits = bits(&mut block, wire)?;
                    if !is_ignored(node, bits) {
                        push(self.value(part.node, bits, &[], depth)?);
                    }
                }
            }
            _ if found.wire != wire || is_ignored(node, found.bits) => {}
            Shape::Skipped => return Ok(true),
            Shape::Repeated | Shape::Packed => push(self.value(part.node, found.bits, found.bytes, depth)?),
            Shape::Entries if depth > 2 * DEPTH_MAX => return fail("is nested too deeply"),
            Shape::Entries => {
                for (part, slot) in node.parts.iter().zip(self.slots(node, found.bytes, depth + 2)?) {
                    push(self.field(part, slot, depth + 2)?);
                }
            }
            Shape::One | Shape::Optional => {
                match slot {
                    Slot::One(_, earlier) if !matches!(node.kind, Kind::String | Kind::Bytes) && has_bytes => {
                        earlier.to_mut().extend_from_slice(found.bytes);
                    }
                    _ => *slot = Slot::One(found.bits, found.bytes.into()),
                }
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Reads `confluent.type.Decimal`, `google.type.Date`, `google.type.TimeOfDay` or `google.protobuf.Timestamp`.
#[inline(never)]
fn logical<B: Build>(kind: Kind, build: &B, mut data: &[u8]) -> Built<B> {
    let (mut numbers, mut unscaled) = ([0; 4], &[][..]);
    while !data.is_empty() {
        let found = item(&mut data, 0, 0)?;
        match (found.number, found.wire) {
            (1..=4, wire::VARINT) => numbers[found.number as usize - 1] = found.bits as i64,
            (1, wire::LENGTH) => unscaled = found.bytes,
            _ => {}
        }
    }
    let [first, second, third, fourth] = numbers.map(|number| i64::from(number as i32));
    let below = |number: i64, limit: i64| (0..limit).contains(&number);
    let found = match kind {
        Kind::Decimal => return decimal_of(build, unscaled, third as i32),
        Kind::Date => Date::checked(first, second, third).map(Atom::Date),
        Kind::Time => (below(first, 24) && below(second, 60) && below(third, 60) && below(fourth, 1_000_000_000))
            .then(|| Atom::Time(((first * 60 + second) * 60 + third) * 1_000_000 + fourth / 1000)),
        _ => timestamp(numbers[0].saturating_mul(1_000_000).saturating_add(second / 1000), true)
            .filter(|_| below(second, 1_000_000_000)),
    };
    build.atom(found.map_or_else(|| fail("is not a valid date or time"), Ok)?)
}
