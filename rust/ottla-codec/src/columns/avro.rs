//! Fills columns from Avro, with a plan that reads a schema as itself.

use super::{Budget, Column, Deferred, Layout, Links, Outcome, Plan};
use crate::avro::{DEPTH_MAX, block, branch, bytes, count_value, ensure_end, long, values_max};
use crate::{Kind, Node, Shape, fail, take, take_array};

pub fn read(plan: &Plan, payloads: &[&[u8]], column: &mut Column, budget: &mut Budget) -> Outcome<()> {
    let mut reader = Reader {
        plan,
        budget,
        values_left: 0,
    };
    for &(mut data) in payloads {
        reader.values_left = values_max(data.len());
        reader.value(0, &mut data, column, 0)?;
        ensure_end(data)?;
    }
    Ok(())
}

struct Reader<'a> {
    plan: &'a Plan,
    budget: &'a mut Budget,
    values_left: usize,
}

#[allow(clippy::inline_always)] // a call would cost as much as a scalar
impl Reader<'_> {
    #[inline(always)]
    fn value(&mut self, index: usize, data: &mut &[u8], column: &mut Column, depth: usize) -> Outcome<()> {
        let (node, start) = (&self.plan[index], *data);
        let pushed = match node.kind {
            Kind::Boolean => column.push_boolean(take(data, 1)?[0] != 0),
            Kind::Int | Kind::Long | Kind::Date | Kind::Time | Kind::Timestamp | Kind::LocalTimestamp => {
                let number = long(data)?;
                let pushed = column.push_signed(number);
                if pushed.is_none() && column.spec.layout != Layout::Deferred {
                    column.defer(Deferred::Number(number)); // it may stand for a time that Python's types cannot hold
                    return Ok(());
                }
                pushed
            }
            Kind::Float => column.push_float(f32::from_le_bytes(take_array(data)?)),
            Kind::Double => column.push_double(f64::from_le_bytes(take_array(data)?)),
            Kind::String | Kind::Uuid => column.push_text(bytes(data, None)?),
            Kind::Bytes | Kind::Decimal => column.push_bytes(bytes(data, node.size)?),
            Kind::Enum => {
                let symbol = node.parts.get(long(data)? as usize);
                let known = symbol.filter(|symbol| symbol.shape != Shape::Skipped);
                known.and_then(|symbol| column.push_text(symbol.label.as_bytes()))
            }
            _ => return self.compound(index, data, column, depth),
        };
        if pushed.is_none() {
            defer(column, index, start, data);
        }
        Ok(())
    }

    fn compound(&mut self, index: usize, data: &mut &[u8], column: &mut Column, depth: usize) -> Outcome<()> {
        let node = &self.plan[index];
        if depth > DEPTH_MAX {
            return fail("is nested too deeply");
        }
        if !matches!(node.kind, Kind::Union | Kind::Call) {
            count_value(&mut self.values_left)?;
        }
        match (node.kind, column.spec.layout) {
            (Kind::Null, _) => column.push_null(),
            (Kind::Union, Layout::Union) => self.union(node, data, column, depth + 1)?,
            (Kind::Union, _) => self.value(node.parts[branch(node, data)?].node, data, column, depth + 1)?,
            // The call would create one of Python's times.
            (Kind::Call, Layout::Date | Layout::Time | Layout::Timestamp) => {
                self.value(node.parts[0].node, data, column, depth + 1)?;
            }
            (Kind::Record, Layout::Struct) => self.record(node, data, column, depth + 1)?,
            (Kind::Array, Layout::List) | (Kind::Map, Layout::Map) => self.collection(node, data, column, depth + 1)?,
            _ => {
                let start = *data;
                self.skip(index, data, depth)?;
                defer(column, index, start, data);
            }
        }
        Ok(())
    }

    fn record(&mut self, node: &Node<()>, data: &mut &[u8], column: &mut Column, depth: usize) -> Outcome<()> {
        let links = column.links.get_or_insert_with(|| Links::new(&column.children, node));
        if links.by_part.len() != node.parts.len() {
            return fail("has records of several types for one column");
        }
        for (part, child) in node.parts.iter().zip(&links.by_part) {
            let outcome = match child {
                Some(child) => self.value(part.node, data, &mut column.children[*child], depth),
                None => self.skip(part.node, data, depth),
            };
            outcome.map_err(|fault| fault.within(&part.label))?;
        }
        for child in &links.absent {
            column.children[*child].push_null();
        }
        column.len += 1;
        Ok(())
    }

    fn union(&mut self, node: &Node<()>, data: &mut &[u8], column: &mut Column, depth: usize) -> Outcome<()> {
        let (plan, at) = (self.plan, branch(node, data)?);
        let mut index = node.parts[at].node;
        match plan[index].kind {
            Kind::Null => {
                column.push_null();
                return Ok(());
            }
            Kind::Call => index = plan[index].parts[0].node, // it would name the branch, which the child does
            _ => {}
        }
        let earlier = node.parts[..at].iter();
        let chosen = earlier.filter(|part| plan[part.node].kind != Kind::Null).count();
        if chosen >= column.children.len() {
            return fail("has a branch that its column lacks");
        }
        for (position, child) in column.children.iter_mut().enumerate() {
            if position == chosen {
                self.value(index, data, child, depth)?;
            } else {
                child.push_null();
            }
        }
        column.len += 1;
        Ok(())
    }

    fn collection(&mut self, node: &Node<()>, data: &mut &[u8], column: &mut Column, depth: usize) -> Outcome<()> {
        let (element, child) = (node.parts[0].node, &mut column.children[0]);
        while let count @ 1.. = block(data)? {
            for _ in 0..count {
                self.budget.spend(column.spec.element_bytes)?;
                if node.kind == Kind::Array {
                    self.value(element, data, child, depth)?;
                    continue;
                }
                if child.children[0].push_text(bytes(data, None)?).is_none() {
                    return fail("has keys of text, and its column has others");
                }
                self.value(element, data, &mut child.children[1], depth)?;
                child.len += 1;
            }
        }
        column.close_collection();
        Ok(())
    }

    /// Finds the end of a value. It checks only what that needs.
    #[inline(always)]
    fn skip(&mut self, index: usize, data: &mut &[u8], depth: usize) -> Outcome<()> {
        let node = &self.plan[index];
        count_value(&mut self.values_left)?;
        match node.kind {
            Kind::Null => Ok(()),
            Kind::Boolean => take(data, 1).map(drop),
            Kind::Float => take(data, 4).map(drop),
            Kind::Double => take(data, 8).map(drop),
            Kind::String | Kind::Uuid | Kind::Bytes | Kind::Decimal => bytes(data, node.size).map(drop),
            Kind::Int | Kind::Long | Kind::Enum | Kind::Date | Kind::Time | Kind::Timestamp | Kind::LocalTimestamp => {
                long(data).map(drop)
            }
            _ => self.skip_compound(node, data, depth),
        }
    }

    fn skip_compound(&mut self, node: &Node<()>, data: &mut &[u8], depth: usize) -> Outcome<()> {
        if depth > DEPTH_MAX {
            return fail("is nested too deeply");
        }
        match node.kind {
            Kind::Record => {
                for part in &node.parts {
                    let outcome = self.skip(part.node, data, depth + 1);
                    outcome.map_err(|fault| fault.within(&part.label))?;
                }
                Ok(())
            }
            Kind::Union | Kind::Call => {
                self.values_left += 1; // only the inner value counts
                let at = if node.kind == Kind::Union {
                    branch(node, data)?
                } else {
                    0
                };
                self.skip(node.parts[at].node, data, depth + 1)
            }
            Kind::Array | Kind::Map => {
                while let count @ 1.. = block(data)? {
                    for _ in 0..count {
                        if node.kind == Kind::Map {
                            bytes(data, None)?;
                        }
                        self.skip(node.parts[0].node, data, depth + 1)?;
                    }
                }
                Ok(())
            }
            _ => fail(&node.label),
        }
    }
}

/// Defers the value that begins at `start`, and that `rest` follows.
#[cold]
fn defer(column: &mut Column, node: usize, start: &[u8], rest: &[u8]) {
    let bytes = start[..start.len() - rest.len()].to_vec();
    column.defer(Deferred::Encoded { node, bits: 0, bytes });
}
