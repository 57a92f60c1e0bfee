//! Fuzzes the readers of Avro and Protobuf, and the column builder, which also reads JSON. The input encodes a plan,
//! which may have cycles, and a column, followed by the data.
#![no_main]

use std::cell::Cell;

use libfuzzer_sys::fuzz_target;
use ottla_codec::calendar::{DAY_US, Date};
use ottla_codec::columns::{self, Budget, Column, Form, Layout, Source, Spec};
use ottla_codec::decimal::{Digits, to_text};
use ottla_codec::{Atom, Build, Built, Encoding, Kind, Node, Outcome, Part, Shape, avro, is_valid, protobuf};

const NODES_MAX: usize = 8;
const SHAPES: [Shape; 6] = [
    Shape::One,
    Shape::Skipped,
    Shape::Optional,
    Shape::Repeated,
    Shape::Packed,
    Shape::Entries,
];
const ENCODINGS: [Encoding; 4] = [Encoding::Plain, Encoding::Zigzag, Encoding::Fixed, Encoding::Closed];

/// A builder that counts the values it would create, and checks what Python's constructors rely on.
struct Counted(Cell<usize>);

impl Counted {
    fn add(&self) -> Built<Self> {
        self.0.set(self.0.get() + 1);
        Ok(())
    }
}

impl Build for Counted {
    type Constant = ();
    type Value = ();
    type Error = ();

    fn atom(&self, atom: Atom<'_>) -> Built<Self> {
        if let Atom::Date(date @ Date(year, month, day)) | Atom::Timestamp(date @ Date(year, month, day), ..) = atom {
            assert_eq!(Date::checked(year.into(), month.into(), day.into()), Some(date));
        }
        if let Atom::Time(micros) | Atom::Timestamp(_, micros, _) = atom {
            assert!((0..DAY_US).contains(&micros));
        }
        if let Atom::Decimal(text) = atom {
            let digits = Digits::parse(text).expect("within the limits");
            let again = to_text(&digits.unscaled(), digits.scale).expect("no longer than before");
            assert_eq!(
                again.trim_start_matches(['-', '0']),
                text.trim_start_matches(['-', '0'])
            );
        }
        self.add()
    }

    fn constant(&self, (): &()) {}

    fn call(&self, (): &(), (): ()) -> Built<Self> {
        Ok(())
    }

    fn array(&self, _: Vec<()>) -> Built<Self> {
        self.add()
    }

    fn mapping(&self, _: Option<&()>) -> Built<Self> {
        self.add()
    }

    fn set(&self, (): &(), (): (), (): ()) -> Outcome<(), ()> {
        Ok(())
    }
}

fn node(next: &mut impl FnMut() -> usize, nodes: usize) -> Node<()> {
    let (kind, options) = (Kind::ALL[next() % Kind::ALL.len()], next());
    let has_one = matches!(kind, Kind::Array | Kind::Map | Kind::Call | Kind::Default);
    let has_many = matches!(kind, Kind::Record | Kind::Union | Kind::Enum);
    let parts = (0..if has_many { options % 5 } else { has_one.into() }).map(|at| {
        let (target, how) = (next(), next());
        Part {
            node: target % nodes,
            name: (),
            label: at.to_string(),
            shape: SHAPES[how % SHAPES.len()],
            number: at as i64 + 1,
            oneof: how >> 6,
            is_group: target >= 0xF0,
            default: None,
        }
    });
    Node {
        kind,
        parts: parts.collect(),
        object: (),
        label: String::new(),
        size: (options & 1 != 0).then_some(options >> 3),
        unit_us: if options & 2 == 0 { 1 } else { 1000 },
        scale: Some(options as i32 - 100),
        precision: None,
        encoding: ENCODINGS[options >> 6],
        data: vec![options as u8],
    }
}

fn column(next: &mut impl FnMut() -> usize, position: usize, depth: usize) -> Column {
    let (kind, options) = (next(), next());
    let layout = if depth < 4 {
        Layout::ALL[kind % Layout::ALL.len()]
    } else {
        Layout::Long
    };
    let count = match layout {
        Layout::List => 1,
        Layout::Map => 2,
        Layout::Struct | Layout::Union => options % 4,
        _ => 0,
    };
    let mut children: Vec<_> = (0..count).map(|at| column(next, at, depth + 1)).collect();
    if layout == Layout::Map {
        let entries = Spec {
            layout: Layout::Struct,
            ..Spec::default()
        };
        children = vec![Column::new(entries, children).expect("a struct")];
    }
    let spec = Spec {
        layout,
        name: position.to_string(),
        form: [Form::Number, Form::Text, Form::Either, Form::Message][options >> 6],
        scale: options as i32 % 40 - 2,
        factor: 1000,
        is_nanoseconds: options & 4 != 0,
        has_nanos: options & 8 != 0,
        has_default: options & 16 != 0,
        has_aliases: options & 32 != 0,
        element_bytes: 16,
    };
    Column::new(spec, children).expect("it has its children")
}

/// Checks what Arrow relies on: each child has as many cells as its parent refers to.
fn check_lengths(column: &Column, len: usize) {
    assert_eq!(column.len, len);
    assert!(column.offsets.is_empty() || (column.offsets.len() == len + 1 && column.offsets.is_sorted()));
    for child in &column.children {
        check_lengths(child, column.offsets.last().map_or(len, |end| *end as usize));
    }
}

fuzz_target!(|input: &[u8]| {
    let mut rest = input.iter();
    let mut next = || rest.next().copied().map_or(0, usize::from);
    let head = next();
    let nodes = head % NODES_MAX + 1;
    let plan: Vec<_> = (0..nodes).map(|_| node(&mut next, nodes)).collect();
    let mut filled = column(&mut next, 0, 0);
    let (data, counted) = (rest.as_slice(), Counted(Cell::new(0)));
    if !is_valid(&plan) {
        return;
    }
    let source = match head >> 6 {
        0 => Source::Avro(&plan),
        2 => Source::Protobuf(&plan),
        other => Source::Json { is_strict: other == 1 },
    };
    if columns::read(source, &[data, data], &mut filled, &mut Budget(1 << 20)).is_ok() {
        check_lengths(&filled, 2);
    }
    let values_max = if head < 0x80 {
        let _ = avro::read(&plan, &counted, data);
        avro::values_max(data.len())
    } else {
        let _ = protobuf::read(&plan, &counted, data);
        protobuf::fields_max(data.len())
    };
    assert!(
        counted.0.get() <= 2 * values_max,
        "the keys of maps and the items of lists take bytes"
    );
});
