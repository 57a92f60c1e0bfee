//! Fills columns from Protobuf, by the rules of `crate::protobuf`. A field without a column is not looked into.

use std::borrow::Cow;

use super::cells::unscaled_of;
use super::{Budget, Column, Deferred, Form, Layout, Links, Outcome, Plan};
use crate::calendar::Date;
use crate::protobuf::{Item, bits, is_ignored, item, symbol, wire, wire_type};
use crate::{Encoding, Kind, Node, Part, Shape, fail, from_zigzag};

pub fn read(plan: &Plan, payloads: &[&[u8]], column: &mut Column, budget: &mut Budget) -> Outcome<()> {
    let mut reader = Reader {
        plan,
        budget,
        slots: Vec::new(),
        oneofs: Vec::new(),
    };
    payloads.iter().try_for_each(|data| reader.value(0, 0, data, column))
}

/// The last value of a singular field, or the merged parts of its message.
type Slot<'d> = Option<(u64, Cow<'d, [u8]>)>;

/// The depth needs no limit, because each message has a column, and columns have no cycles.
struct Reader<'a, 'd> {
    plan: &'a Plan,
    budget: &'a mut Budget,
    /// A stack with a slot for each child of the structs that are being read.
    slots: Vec<Slot<'d>>,
    /// A stack with the last member of each of their oneofs, as the position of its part.
    oneofs: Vec<Option<usize>>,
}

#[allow(clippy::inline_always)] // a call would cost as much as a scalar
impl<'d> Reader<'_, 'd> {
    #[inline(always)]
    fn value(&mut self, index: usize, bits: u64, bytes: &'d [u8], column: &mut Column) -> Outcome<()> {
        let node = &self.plan[index];
        let pushed = match node.kind {
            Kind::Record if column.spec.layout == Layout::Struct => return self.message(node, bytes, column, false),
            _ if column.spec.form == Form::Message => well_known(bytes, column),
            Kind::Call => wrapped(self.plan, node, bytes, column),
            _ => scalar(node, bits, bytes, column),
        };
        if pushed.is_none() {
            let (node, bytes) = (index, bytes.to_vec());
            column.defer(Deferred::Encoded { node, bits, bytes });
        }
        Ok(())
    }

    /// Reads a message. The key and the value of a map's entry are never null.
    fn message(&mut self, node: &Node<()>, data: &'d [u8], column: &mut Column, is_entry: bool) -> Outcome<()> {
        let links = column.links.get_or_insert_with(|| Links::new(&column.children, node));
        let first_slot = self.slots.len();
        self.slots.resize_with(first_slot + column.children.len(), || None);
        self.gather(node, data, links, &mut column.children)?;
        for (part, child) in node.parts.iter().zip(&links.by_part) {
            let Some(child) = *child else { continue };
            let (slot, child) = (self.slots[first_slot + child].take(), &mut column.children[child]);
            let outcome = self.field(part, slot, child, is_entry);
            outcome.map_err(|fault| fault.within(&part.label))?;
        }
        for child in &links.absent {
            column.children[*child].push_null();
        }
        self.slots.truncate(first_slot);
        column.len += 1;
        Ok(())
    }

    /// Puts a message's singular fields into the last slots, and the elements of its other fields into their columns.
    #[inline(always)]
    fn gather(&mut self, node: &Node<()>, mut data: &'d [u8], links: &Links, children: &mut [Column]) -> Outcome<()> {
        let (first_slot, first_oneof) = (self.slots.len() - children.len(), self.oneofs.len());
        while !data.is_empty() {
            let found = item(&mut data, 0, 0)?;
            let Some(at) = position(node, found.number) else {
                continue;
            };
            let (part, child) = (&node.parts[at], links.by_part[at]);
            if child.is_none() && part.oneof == 0 {
                continue;
            }
            if is_repeated(part) {
                let outcome = child.map_or(Ok(()), |child| self.elements(part, found, &mut children[child]));
                outcome.map_err(|fault| fault.within(&part.label))?;
                continue;
            }
            let inner = &self.plan[part.node];
            if found.wire != wire_of(part, inner) || is_ignored(inner, found.bits) {
                continue;
            }
            if part.oneof > 0
                && let Some(earlier) = self.choose(first_oneof, part.oneof, at)
                && let Some(earlier) = links.by_part[earlier]
            {
                self.slots[first_slot + earlier] = None;
            }
            let Some(child) = child else { continue };
            match &mut self.slots[first_slot + child] {
                Some((_, earlier)) if !matches!(inner.kind, Kind::String | Kind::Bytes) && !found.bytes.is_empty() => {
                    earlier.to_mut().extend_from_slice(found.bytes);
                }
                Some((bits, _)) if !matches!(inner.kind, Kind::String | Kind::Bytes) => *bits = found.bits,
                slot => *slot = Some((found.bits, found.bytes.into())),
            }
        }
        self.oneofs.truncate(first_oneof);
        Ok(())
    }

    /// Records the member of a oneof, and returns another one that it replaces.
    fn choose(&mut self, first: usize, oneof: usize, member: usize) -> Option<usize> {
        if self.oneofs.len() < first + oneof {
            self.oneofs.resize(first + oneof, None);
        }
        let earlier = self.oneofs[first + oneof - 1].replace(member);
        earlier.filter(|earlier| *earlier != member)
    }

    #[inline(always)]
    fn field(&mut self, part: &Part<()>, slot: Slot<'d>, column: &mut Column, is_entry: bool) -> Outcome<()> {
        match slot {
            Some((bits, Cow::Borrowed(bytes))) => self.value(part.node, bits, bytes, column),
            Some((_, Cow::Owned(merged))) => self.merged(part.node, &merged, column),
            None if is_repeated(part) => {
                ensure_collection(part, column)?;
                column.close_collection();
                Ok(())
            }
            None if part.shape == Shape::Optional && !is_entry => {
                column.push_null();
                Ok(())
            }
            None => self.zero(part.node, column),
        }
    }

    fn zero(&mut self, index: usize, column: &mut Column) -> Outcome<()> {
        self.value(index, 0, &[], column)
    }

    /// Reads bytes that do not outlive this call, and so need a reader with separate slots.
    #[cold]
    fn merged(&mut self, index: usize, bytes: &[u8], column: &mut Column) -> Outcome<()> {
        let mut reader = Reader {
            plan: self.plan,
            budget: self.budget,
            slots: Vec::new(),
            oneofs: Vec::new(),
        };
        reader.value(index, 0, bytes, column)
    }

    /// Adds one occurrence of a repeated field to the list or the map that is being read.
    fn elements(&mut self, part: &Part<()>, found: Item<'d>, column: &mut Column) -> Outcome<()> {
        ensure_collection(part, column)?;
        let (inner, child) = (&self.plan[part.node], &mut column.children[0]);
        let expected = wire_of(part, inner);
        if found.wire == wire::LENGTH && !matches!(expected, wire::LENGTH | wire::GROUP) {
            let mut packed = found.bytes;
            while !packed.is_empty() {
                let bits = bits(&mut packed, expected)?;
                if !is_ignored(inner, bits) {
                    self.budget.spend(column.spec.element_bytes)?;
                    self.value(part.node, bits, &[], child)?;
                }
            }
            return Ok(());
        }
        if found.wire != expected || is_ignored(inner, found.bits) {
            return Ok(());
        }
        self.budget.spend(column.spec.element_bytes)?;
        match part.shape {
            Shape::Entries => self.message(inner, found.bytes, child, true),
            _ => self.value(part.node, found.bits, found.bytes, child),
        }
    }
}

/// Returns the position of a field. Most messages number theirs from 1 without a gap.
#[inline]
fn position(message: &Node<()>, number: i64) -> Option<usize> {
    let guess = number as usize - 1;
    if message.parts.get(guess).is_some_and(|part| part.number == number) {
        return Some(guess);
    }
    message.parts.binary_search_by_key(&number, |part| part.number).ok()
}

#[inline]
fn is_repeated(part: &Part<()>) -> bool {
    matches!(part.shape, Shape::Repeated | Shape::Packed | Shape::Entries)
}

#[inline]
fn wire_of(part: &Part<()>, inner: &Node<()>) -> u64 {
    if part.is_group { wire::GROUP } else { wire_type(inner) }
}

#[inline]
fn ensure_collection(part: &Part<()>, column: &Column) -> Outcome<()> {
    match (part.shape, column.spec.layout) {
        (Shape::Entries, Layout::Map) | (Shape::Repeated | Shape::Packed, Layout::List) => Ok(()),
        _ => fail("is repeated, and its column is not"),
    }
}

#[allow(clippy::inline_always)] // a call would cost as much as the value
#[inline(always)]
fn scalar(node: &Node<()>, bits: u64, bytes: &[u8], column: &mut Column) -> Option<()> {
    match (node.kind, node.encoding) {
        (Kind::Boolean, _) => column.push_boolean(bits != 0),
        (Kind::Int, Encoding::Zigzag) => column.push_signed(from_zigzag(bits & 0xFFFF_FFFF)),
        (Kind::Long, Encoding::Zigzag) => column.push_signed(from_zigzag(bits)),
        (Kind::Int, _) => column.push_signed((bits as i32).into()),
        (Kind::Long, _) => column.push_signed(bits as i64),
        (Kind::UnsignedInt, _) => column.push_unsigned(bits & 0xFFFF_FFFF),
        (Kind::UnsignedLong, _) => column.push_unsigned(bits),
        (Kind::Float, _) => column.push_float(f32::from_bits(bits as u32)),
        (Kind::Double, _) => column.push_double(f64::from_bits(bits)),
        (Kind::Bytes, _) => column.push_bytes(bytes),
        (Kind::String, _) => column.push_text(bytes),
        (Kind::Enum, _) => match symbol(node, bits) {
            Some(part) => column.push_text(part.label.as_bytes()),
            None => column.push_text((bits as i32).to_string().as_bytes()),
        },
        _ => None,
    }
}

/// Reads a message that stands for its only field, such as `google.protobuf.Int64Value`.
fn wrapped(plan: &Plan, call: &Node<()>, mut data: &[u8], column: &mut Column) -> Option<()> {
    let [part] = &plan[call.parts[0].node].parts[..] else {
        return None;
    };
    let (inner, mut last) = (&plan[part.node], Item::default());
    while !data.is_empty() {
        let found = item::<()>(&mut data, 0, 0).ok()?;
        if found.number == part.number && found.wire == wire_type(inner) {
            last = found;
        }
    }
    scalar(inner, last.bits, last.bytes, column)
}

/// Reads `confluent.type.Decimal`, `google.type.Date`, `google.type.TimeOfDay` or `google.protobuf.Timestamp`.
fn well_known(mut data: &[u8], column: &mut Column) -> Option<()> {
    let (mut numbers, mut unscaled) = ([0; 4], &[][..]);
    while !data.is_empty() {
        let found = item::<()>(&mut data, 0, 0).ok()?;
        match (found.number, found.wire) {
            (1..=4, wire::VARINT) => numbers[found.number as usize - 1] = found.bits as i64,
            (1, wire::LENGTH) => unscaled = found.bytes,
            _ => {}
        }
    }
    let [first, second, third, fourth] = numbers.map(|number| i64::from(number as i32));
    match column.spec.layout {
        Layout::Timestamp => column.push_clock(numbers[0], second),
        Layout::Time if (0..24).contains(&first) && (0..60).contains(&second) && (0..60).contains(&third) => {
            column.push_clock((first * 60 + second) * 60 + third, fourth)
        }
        Layout::Date => column.push_date(Date::checked(first, second, third)?),
        _ => column.push_decimal(unscaled_of(unscaled)?, third as i32),
    }
}
