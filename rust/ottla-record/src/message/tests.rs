//! Round trips of a message with every field type, and decoding of malformed input.

use std::borrow::Cow;
use std::cell::RefCell;

use proptest::prelude::*;

use super::{Atom, Build, Field, Inspect, Kind, MessageError, Shape, read, write};
use crate::wire::{Reader, WireError, Writer};

/// The tests' representation of a message. A struct holds its fields by index.
#[derive(Debug, Clone, PartialEq)]
enum Value {
    Null,
    Bool(bool),
    Signed(i64),
    Unsigned(u64),
    Float(f64),
    Uuid([u8; 16]),
    String(String),
    Bytes(Vec<u8>),
    Array(Vec<Value>),
    Struct(RefCell<Vec<Value>>),
}

/// Builds and inspects `Value`s. Its `Class` type is the list of a struct's default field values.
struct Values;

impl Build for Values {
    type Class = Vec<Value>;
    type Value = Value;
    type Error = MessageError;

    fn begin(&self, class: &Vec<Value>) -> Result<Value, MessageError> {
        Ok(Value::Struct(RefCell::new(class.clone())))
    }

    fn set(&self, of: &Value, _: &Vec<Value>, place: usize, value: Value) -> Result<(), MessageError> {
        let Value::Struct(fields) = of else { panic!("{of:?}") };
        fields.borrow_mut()[place] = value;
        Ok(())
    }

    fn atom(&self, atom: Atom<'_>) -> Result<Value, MessageError> {
        Ok(match atom {
            Atom::Null => Value::Null,
            Atom::Bool(truth) => Value::Bool(truth),
            Atom::Signed(number) => Value::Signed(number),
            Atom::Unsigned(number) => Value::Unsigned(number),
            Atom::Float(number) => Value::Float(number),
            Atom::ErrorCode(code) => Value::Signed(code.into()),
            Atom::Uuid(id) => Value::Uuid(id),
            Atom::String(text) => Value::String(String::from_utf8_lossy(text).into_owned()),
            Atom::Bytes(bytes) => Value::Bytes(bytes.to_vec()),
        })
    }

    fn array(&self, items: Vec<Value>) -> Result<Value, MessageError> {
        Ok(Value::Array(items))
    }
}

macro_rules! inside {
    ($value:expr, $kind:ident) => {
        match $value {
            Value::$kind(inside) => Ok(inside.clone()),
            other => panic!("{other:?}"),
        }
    };
}

impl Inspect for Values {
    type Class = Vec<Value>;
    type Value = Value;
    type Error = MessageError;

    fn field(&self, of: &Value, _: &Vec<Value>, place: usize) -> Result<Value, MessageError> {
        let Value::Struct(fields) = of else { panic!("{of:?}") };
        Ok(fields.borrow()[place].clone())
    }
    fn is_default(&self, value: &Value, class: &Vec<Value>, place: usize) -> Result<bool, MessageError> {
        Ok(*value == class[place])
    }
    fn default(&self, class: &Vec<Value>) -> Result<Value, MessageError> {
        self.begin(class)
    }
    fn is_null(&self, value: &Value) -> bool {
        *value == Value::Null
    }
    fn truth(&self, value: &Value) -> Result<bool, MessageError> {
        inside!(value, Bool)
    }
    fn signed(&self, value: &Value) -> Result<i64, MessageError> {
        inside!(value, Signed)
    }
    fn unsigned(&self, value: &Value) -> Result<u64, MessageError> {
        inside!(value, Unsigned)
    }
    fn float(&self, value: &Value) -> Result<f64, MessageError> {
        inside!(value, Float)
    }
    fn uuid(&self, value: &Value) -> Result<[u8; 16], MessageError> {
        inside!(value, Uuid)
    }
    fn string<'v>(&self, value: &'v Value) -> Result<&'v str, MessageError> {
        let Value::String(text) = value else {
            panic!("{value:?}")
        };
        Ok(text)
    }
    fn bytes<'v>(&self, value: &'v Value) -> Result<Cow<'v, [u8]>, MessageError> {
        let Value::Bytes(bytes) = value else {
            panic!("{value:?}")
        };
        Ok(Cow::Borrowed(bytes))
    }
    fn items(&self, value: &Value) -> Result<Vec<Value>, MessageError> {
        inside!(value, Array)
    }
}

fn field(name: &str, kind: Kind<Vec<Value>>) -> Field<Vec<Value>> {
    Field {
        name: name.to_owned(),
        kind,
        is_array: false,
        is_nullable: false,
        tag: None,
    }
}

/// Returns a schema with every field type, arrays, nullable fields, and tagged fields including a struct.
fn everything(is_flexible: bool) -> Shape<Vec<Value>> {
    let text = || Value::String(String::new());
    let part = || {
        Shape::new(
            vec![text(), Value::Signed(0)],
            vec![field("name", Kind::String), field("at", Kind::Signed(8))],
            is_flexible,
        )
    };
    let mut fields = vec![
        field("is_there", Kind::Bool),
        field("tiny", Kind::Signed(1)),
        field("port", Kind::Unsigned(2)),
        field("error", Kind::ErrorCode),
        field("share", Kind::Float),
        field("id", Kind::Uuid),
        Field {
            is_nullable: true,
            ..field("note", Kind::String)
        },
        field("records", Kind::Bytes),
        Field {
            is_array: true,
            is_nullable: true,
            ..field("parts", Kind::Struct(part()))
        },
        Field {
            is_array: true,
            ..field("numbers", Kind::Signed(4))
        },
        Field {
            is_nullable: true,
            ..field("one", Kind::Struct(part()))
        },
    ];
    if is_flexible {
        fields.push(Field {
            tag: Some(300),
            is_nullable: true,
            ..field("late", Kind::Struct(part()))
        });
        fields.push(Field {
            tag: Some(0),
            ..field("epoch", Kind::Signed(8))
        });
    }
    let defaults = vec![Value::Null; fields.len() - 1];
    Shape::new(
        [
            defaults,
            vec![if is_flexible { Value::Signed(-1) } else { Value::Null }],
        ]
        .concat(),
        fields,
        is_flexible,
    )
}

fn part() -> impl Strategy<Value = Value> {
    (".{0,9}", any::<i64>())
        .prop_map(|(name, at)| Value::Struct(RefCell::new(vec![Value::String(name), Value::Signed(at)])))
}

fn or_null(value: impl Strategy<Value = Value> + 'static) -> impl Strategy<Value = Value> {
    prop_oneof![value, Just(Value::Null)]
}

fn message(is_flexible: bool) -> impl Strategy<Value = Value> {
    let first = (
        any::<bool>(),
        any::<i8>(),
        any::<u16>(),
        any::<i16>(),
        any::<i32>(),
        any::<[u8; 16]>(),
    );
    let rest = (
        or_null(".{0,200}".prop_map(Value::String)),
        prop::collection::vec(any::<u8>(), 0..200),
        or_null(prop::collection::vec(part(), 0..3).prop_map(Value::Array)),
        prop::collection::vec(any::<i32>(), 0..200),
        or_null(part()),
    );
    let tagged = (or_null(part()), prop_oneof![Just(-1), any::<i64>()]);
    (first, rest, tagged).prop_map(move |((is_there, tiny, port, error, share, id), rest, tagged)| {
        let (note, records, parts, numbers, one) = rest;
        let mut fields = vec![
            Value::Bool(is_there),
            Value::Signed(tiny.into()),
            Value::Unsigned(port.into()),
            Value::Signed(error.into()),
            Value::Float(share.into()),
            Value::Uuid(id),
            note,
            Value::Bytes(records),
            parts,
            Value::Array(numbers.into_iter().map(|number| Value::Signed(number.into())).collect()),
            one,
        ];
        if is_flexible {
            fields.extend([tagged.0, Value::Signed(tagged.1)]);
        }
        Value::Struct(RefCell::new(fields))
    })
}

fn written(shape: &Shape<Vec<Value>>, message: &Value) -> Vec<u8> {
    let mut writer = Writer::default();
    write(shape, message, &mut writer, &Values).unwrap();
    writer.into_bytes()
}

proptest! {
    #[test]
    fn written_values_are_read_back(plain in message(false), flexible in message(true), cut: prop::sample::Index) {
        for (message, is_flexible) in [(plain, false), (flexible, true)] {
            let shape = everything(is_flexible);
            let bytes = written(&shape, &message);
            let mut reader = Reader::new(&bytes);
            prop_assert_eq!(read(&shape, &mut reader, &Values).unwrap(), message);
            prop_assert_eq!(reader.left(), 0);
            let cut = &bytes[..cut.index(bytes.len())];
            prop_assert!(read(&shape, &mut Reader::new(cut), &Values).is_err());
        }
    }

    #[test]
    fn any_bytes_are_read_or_rejected(bytes: Vec<u8>) {
        for is_flexible in [false, true] {
            let _ = read(&everything(is_flexible), &mut Reader::new(&bytes), &Values);
        }
    }
}

#[test]
fn items_in_tagged_fields_count_toward_the_item_limit() {
    let numbers = || Field {
        is_array: true,
        ..field("numbers", Kind::Signed(1))
    };
    let fields = vec![
        numbers(),
        Field {
            tag: Some(0),
            ..numbers()
        },
    ];
    let shape = Shape::new(vec![Value::Null; 2], fields, true);
    let bytes = [3, 1, 2, 1, 0, 3, 3, 1, 2];
    let read = |items_max| read(&shape, &mut Reader::new(&bytes).limit_items(items_max), &Values);
    assert!(read(4).is_ok());
    let source = WireError::TooManyItems { field: "it", limit: 3 };
    assert_eq!(
        read(3),
        Err(MessageError::Malformed {
            field: "numbers".to_owned(),
            source
        })
    );
}

#[test]
fn an_array_has_a_million_items_at_most() {
    // Verified against Apache Kafka 4.4.0.
    let shape = Shape::new(
        vec![Value::Null],
        vec![Field {
            is_array: true,
            ..field("numbers", Kind::Signed(1))
        }],
        false,
    );
    for (count, is_read) in [(1_000_000_u32, true), (1_000_001, false)] {
        let mut bytes = count.to_be_bytes().to_vec();
        bytes.resize(4 + count as usize, 0);
        assert_eq!(
            read(&shape, &mut Reader::new(&bytes), &Values).is_ok(),
            is_read,
            "{count}"
        );
    }
}

#[test]
fn unknown_tagged_fields_count_as_items() {
    let shape = Shape::new(vec![], vec![], true);
    let bytes = [3, 9, 0, 9, 1, 5, 8, 0];
    let read = |items_max| read(&shape, &mut Reader::new(&bytes).limit_items(items_max), &Values);
    assert!(read(3).is_ok());
    let source = WireError::TooManyItems {
        field: "an unknown tagged field",
        limit: 2,
    };
    assert_eq!(
        read(2),
        Err(MessageError::Malformed {
            field: "tagged fields".to_owned(),
            source
        })
    );
}

#[test]
fn values_too_large_for_their_wire_type_are_rejected() {
    let rejected = |kind, value| {
        let shape = Shape::new(vec![Value::Null], vec![field("it", kind)], false);
        let message = Value::Struct(RefCell::new(vec![value]));
        write(&shape, &message, &mut Writer::default(), &Values).unwrap_err()
    };
    let too_large = |value| MessageError::TooLarge {
        field: "it".to_owned(),
        value,
    };
    assert_eq!(rejected(Kind::Signed(2), Value::Signed(1 << 15)), too_large(1 << 15));
    assert_eq!(
        rejected(Kind::Unsigned(2), Value::Unsigned(1 << 16)),
        too_large(1 << 16)
    );
    assert_eq!(
        rejected(Kind::String, Value::String("a".repeat(1 << 15))),
        too_large(1 << 15)
    );
}
