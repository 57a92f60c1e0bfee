//! Fuzzes the readers of Avro and Protobuf. The input encodes a plan, which may have cycles, followed by the data.
#![no_main]

use std::cell::Cell;

use libfuzzer_sys::fuzz_target;
use ottla_codec::calendar::{DAY_US, Date};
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
            label: String::new(),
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

fuzz_target!(|input: &[u8]| {
    let mut rest = input.iter();
    let mut next = || rest.next().copied().map_or(0, usize::from);
    let head = next();
    let nodes = head % NODES_MAX + 1;
    let plan: Vec<_> = (0..nodes).map(|_| node(&mut next, nodes)).collect();
    let (data, counted) = (rest.as_slice(), Counted(Cell::new(0)));
    if !is_valid(&plan) {
        return;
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
