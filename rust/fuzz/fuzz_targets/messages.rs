//! Fuzzes the decoder of messages with run-time schemas. The input encodes a schema, followed by the message.
#![no_main]

use std::cell::Cell;

use libfuzzer_sys::fuzz_target;
use ottla_record::message::{Atom, Build, Field, Kind, MessageError, Shape, read};
use ottla_record::wire::Reader;

const FIELDS_MAX: u8 = 6;
const DEPTH_MAX: usize = 3;

/// A builder that only counts the values it would create.
struct Counted(Cell<usize>);

impl Build for Counted {
    type Class = ();
    type Value = ();
    type Error = MessageError;

    fn begin(&self, (): &()) -> Result<(), MessageError> {
        self.0.set(self.0.get() + 1);
        Ok(())
    }

    fn set(&self, (): &(), (): &(), _: usize, (): ()) -> Result<(), MessageError> {
        Ok(())
    }

    fn atom(&self, atom: Atom<'_>) -> Result<(), MessageError> {
        self.0.set(self.0.get() + usize::from(atom != Atom::Null));
        Ok(())
    }

    fn array(&self, _: Vec<()>) -> Result<(), MessageError> {
        Ok(())
    }
}

fn shape(said: &mut impl Iterator<Item = u8>, depth: usize) -> Shape<()> {
    let head = said.next().unwrap_or_default();
    let is_flexible = head & 1 != 0;
    let fields = (0..=(head >> 1) % FIELDS_MAX).map(|at| {
        let byte = said.next().unwrap_or_default();
        let kind = match byte & 15 {
            0 => Kind::Bool,
            1 => Kind::Signed(1),
            2 => Kind::Signed(2),
            3 => Kind::Signed(4),
            4 => Kind::Signed(8),
            5 => Kind::Unsigned(2),
            6 => Kind::Float,
            7 => Kind::ErrorCode,
            8 => Kind::Uuid,
            9..=11 => Kind::String,
            12 => Kind::Bytes,
            _ if depth < DEPTH_MAX => Kind::Struct(shape(said, depth + 1)),
            _ => Kind::Bytes,
        };
        Field {
            name: String::from("it"),
            kind,
            is_array: byte & 16 != 0,
            is_nullable: byte & 32 != 0,
            tag: (is_flexible && at > 0 && byte & 64 != 0).then_some(at.into()),
        }
    });
    let fields = fields.collect();
    Shape::new((), fields, is_flexible)
}

fuzz_target!(|data: &[u8]| {
    let Some((&said_bytes, rest)) = data.split_first() else {
        return;
    };
    let (said, body) = rest.split_at(rest.len().min(said_bytes.into()));
    let shape = shape(&mut said.iter().copied(), 0);
    let made = Counted(Cell::new(0));
    let mut reader = Reader::new(body);
    if read(&shape, &mut reader, &made).is_ok() {
        assert!(reader.position() <= body.len());
    }
    // Bound the number of decoded values. Each primitive takes at least one byte, but nested structs may all start at
    // the same byte.
    assert!(
        made.0.get() <= (body.len() + 1) * (DEPTH_MAX + 2),
        "more was made than the bytes can say"
    );
});
