//! Avro's binary encoding.

use crate::calendar::{DAY_US, Date, timestamp};
use crate::{Atom, Build, Built, Kind, Node, Outcome, Shape, decimal_of, fail, from_zigzag, take, take_array, varint};

/// The limit for nested nodes. A recursive record with a union takes two for each level.
pub const DEPTH_MAX: usize = 600;

/// Returns how many values a datum of this size may have. Nulls and records take no bytes.
pub fn values_max(bytes: usize) -> usize {
    10_000 + (8 * bytes).max(64 * bytes.min(64 << 10))
}

/// Reads one datum, which must fill the data, with the first node of a valid plan.
pub fn read<B: Build>(plan: &[Node<B::Constant>], build: &B, data: &[u8]) -> Built<B> {
    read_node(plan, build, 0, data)
}

/// Like `read`, with the node at this index.
pub fn read_node<B: Build>(plan: &[Node<B::Constant>], build: &B, index: usize, mut data: &[u8]) -> Built<B> {
    let values_left = values_max(data.len());
    let mut reader = Reader {
        plan,
        build,
        values_left,
    };
    let value = reader.value(index, &mut data, 0)?;
    ensure_end(data)?;
    Ok(value)
}

#[inline]
pub(crate) fn ensure_end<E>(rest: &[u8]) -> Outcome<(), E> {
    if !rest.is_empty() {
        return fail(format!("is too long: {} bytes follow the Avro value", rest.len()));
    }
    Ok(())
}

#[inline]
pub(crate) fn count_value<E>(values_left: &mut usize) -> Outcome<(), E> {
    let Some(left) = values_left.checked_sub(1) else {
        return fail("has too many values that take no bytes");
    };
    *values_left = left;
    Ok(())
}

/// Reads the position of a union's branch.
#[inline]
pub(crate) fn branch<C, E>(union: &Node<C>, data: &mut &[u8]) -> Outcome<usize, E> {
    match long(data)? as usize {
        at if at < union.parts.len() => Ok(at),
        _ => fail("has a branch that its union lacks"),
    }
}

struct Reader<'a, B: Build> {
    plan: &'a [Node<B::Constant>],
    build: &'a B,
    values_left: usize,
}

#[inline]
pub(crate) fn long<E>(data: &mut &[u8]) -> Outcome<i64, E> {
    varint(data).map(from_zigzag)
}

#[inline]
pub(crate) fn bytes<'a, E>(data: &mut &'a [u8], size: Option<usize>) -> Outcome<&'a [u8], E> {
    match size.map_or_else(|| long(data).map(usize::try_from), |size| Ok(Ok(size)))? {
        Ok(size) => take(data, size),
        Err(_) => fail("has a negative length"),
    }
}

/// Returns the number of items in the next block of an array or a map.
pub(crate) fn block<E>(data: &mut &[u8]) -> Outcome<u64, E> {
    let count = long(data)?;
    if count < 0 {
        long(data)?; // the size of the block
    }
    Ok(count.unsigned_abs())
}

impl<B: Build> Reader<'_, B> {
    fn value(&mut self, index: usize, data: &mut &[u8], depth: usize) -> Built<B> {
        let (node, build) = (&self.plan[index], self.build);
        if depth > DEPTH_MAX {
            return fail("is nested too deeply");
        }
        if !matches!(node.kind, Kind::Union | Kind::Call) {
            count_value(&mut self.values_left)?;
        }
        match node.kind {
            Kind::Record => {
                let record = build.mapping(Some(&node.object))?;
                for part in &node.parts {
                    let value = self.value(part.node, data, depth + 1);
                    let value = value.map_err(|fault| fault.within(&part.label))?;
                    if part.shape != Shape::Skipped {
                        build.set(&record, build.constant(&part.name), value)?;
                    }
                }
                Ok(record)
            }
            Kind::Union => self.value(node.parts[branch(node, data)?].node, data, depth + 1),
            Kind::Array => {
                let mut items = Vec::new();
                while let count @ 1.. = block(data)? {
                    for _ in 0..count {
                        items.push(self.value(node.parts[0].node, data, depth + 1)?);
                    }
                }
                build.array(items)
            }
            Kind::Map => {
                let map = build.mapping(None)?;
                while let count @ 1.. = block(data)? {
                    for _ in 0..count {
                        let key = build.atom(Atom::Text(bytes(data, None)?))?;
                        build.set(&map, key, self.value(node.parts[0].node, data, depth + 1)?)?;
                    }
                }
                Ok(map)
            }
            Kind::Call => build.call(&node.object, self.value(node.parts[0].node, data, depth + 1)?),
            Kind::Default => self.value(node.parts[0].node, &mut &node.data[..], depth + 1),
            _ => scalar(node, build, data),
        }
    }
}

#[inline(never)] // keeps the frames of the recursion small
fn scalar<B: Build>(node: &Node<B::Constant>, build: &B, data: &mut &[u8]) -> Built<B> {
    build.atom(match node.kind {
        Kind::Null => Atom::Null,
        Kind::Boolean => Atom::Boolean(take(data, 1)?[0] != 0),
        Kind::Int | Kind::Long => Atom::Signed(long(data)?),
        Kind::Float => Atom::Float(f32::from_le_bytes(take_array(data)?).into()),
        Kind::Double => Atom::Float(f64::from_le_bytes(take_array(data)?)),
        Kind::Bytes => Atom::Bytes(bytes(data, node.size)?),
        Kind::String => Atom::Text(bytes(data, None)?),
        Kind::Uuid => Atom::Uuid(bytes(data, None)?),
        Kind::Decimal => return decimal_of(build, bytes(data, node.size)?, node.scale.unwrap_or(0)),
        Kind::Enum => {
            return match node.parts.get(long(data)? as usize) {
                Some(part) if part.shape != Shape::Skipped => Ok(build.constant(&part.name)),
                Some(part) => fail(format!("is the symbol {}, which the reader's schema lacks", part.label)),
                None => fail("has a symbol that its enum lacks"),
            };
        }
        Kind::Date | Kind::Time | Kind::Timestamp | Kind::LocalTimestamp => {
            let number = long(data)?;
            let micros = number.saturating_mul(node.unit_us);
            let found = match node.kind {
                Kind::Date => Date::from_days(number).map(Atom::Date),
                Kind::Time => (0..DAY_US).contains(&micros).then_some(Atom::Time(micros)),
                kind => timestamp(micros, kind == Kind::Timestamp),
            };
            found.map_or_else(
                || fail(format!("is {number}, which is out of range for a date or a time")),
                Ok,
            )?
        }
        _ => return fail(&node.label),
    })
}
