use proptest::prelude::*;

use super::*;

/// A value that owns its parts, as the model to compare with.
#[derive(Clone, Debug, PartialEq)]
enum Tree {
    Plain(Value<'static>),
    Binary(Vec<u8>),
    String(String),
    Symbols(Vec<String>),
    List(Vec<Tree>),
    Map(Vec<(Tree, Tree)>),
    Described(u64, Box<Tree>),
}

fn trees() -> impl Strategy<Value = Tree> {
    let plain = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<u16>().prop_map(Value::Ushort),
        (any::<u32>(), 0..32).prop_map(|(number, shift)| Value::Uint(number >> shift)),
        (any::<u64>(), 0..64).prop_map(|(number, shift)| Value::Ulong(number >> shift)),
        (any::<i32>(), 0..32).prop_map(|(number, shift)| Value::Int(number >> shift)),
        (any::<i64>(), 0..64).prop_map(|(number, shift)| Value::Long(number >> shift)),
        any::<char>().prop_map(Value::Char),
        any::<i64>().prop_map(Value::Timestamp),
        any::<[u8; 16]>().prop_map(Value::Uuid),
    ];
    let leaves = prop_oneof![
        4 => plain.prop_map(Tree::Plain),
        1 => prop::collection::vec(any::<u8>(), 0..300).prop_map(Tree::Binary),
        1 => ".{0,100}".prop_map(Tree::String),
        1 => prop::collection::vec("[a-z]{0,300}", 1..3).prop_map(Tree::Symbols),
    ];
    leaves.prop_recursive(4, 40, 6, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Tree::List),
            prop::collection::vec((inner.clone(), inner.clone()), 0..4).prop_map(Tree::Map),
            (any::<u64>(), inner).prop_map(|(code, tree)| Tree::Described(code, Box::new(tree))),
        ]
    })
}

fn write(writer: &mut Writer<'_>, tree: &Tree) {
    match tree {
        Tree::Plain(value) => writer.value(*value),
        Tree::Binary(bytes) => writer.binary(bytes),
        Tree::String(text) => writer.string(text),
        Tree::Symbols(symbols) => writer.symbols(&symbols.iter().map(String::as_str).collect::<Vec<_>>()),
        Tree::List(items) => writer.list(|list| items.iter().for_each(|item| write(list, item))),
        Tree::Map(pairs) => {
            writer.map(|map| pairs.iter().flat_map(|(key, value)| [key, value]).for_each(|it| write(map, it)))
        }
        Tree::Described(code, tree) => {
            write(writer.descriptor(Descriptor::Code(*code)), tree);
            writer
        }
    };
}

fn equals(value: Value<'_>, tree: &Tree) -> bool {
    let all = |items: Items<'_>, trees: Vec<&Tree>| {
        items.len() == trees.len() && items.zip(trees).all(|(item, tree)| equals(item.unwrap(), tree))
    };
    match (value, tree) {
        (value, Tree::Plain(plain)) => value == *plain,
        (Value::Binary(bytes), Tree::Binary(expected)) => bytes == expected,
        (Value::String(text), Tree::String(expected)) => text == expected,
        (Value::Array(items), Tree::Symbols(symbols)) => {
            items.map(Result::unwrap).eq(symbols.iter().map(|symbol| Value::Symbol(symbol)))
        }
        (Value::List(items), Tree::List(trees)) => all(items, trees.iter().collect()),
        (Value::Map(pairs), Tree::Map(trees)) => {
            all(pairs.items(), trees.iter().flat_map(|(key, value)| [key, value]).collect())
        }
        (Value::Described(described), Tree::Described(code, tree)) => {
            described.descriptor == Descriptor::Code(*code) && equals(described.value().unwrap(), tree)
        }
        _ => false,
    }
}

fn encode(write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut Writer::new(&mut bytes));
    bytes
}

fn checked(bytes: &[u8]) -> Result<Value<'_>, DecodeError> {
    let value = Reader::new(bytes).value()?;
    value.check().map(|()| value)
}

proptest! {
    #[test]
    fn what_is_written_is_read_skipped_and_copied(tree in trees()) {
        let bytes = encode(|writer| write(writer, &tree));
        let value = checked(&bytes).unwrap();
        prop_assert!(equals(value, &tree));
        prop_assert_eq!(Reader::new(&bytes).skip().unwrap(), &bytes[..]);
        prop_assert_eq!(&encode(|writer| _ = writer.value(value)), &bytes);
        prop_assert!(checked(&bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn a_damaged_value_is_refused_or_can_be_copied(tree in trees(), at: prop::sample::Index, byte: u8) {
        let mut bytes = encode(|writer| write(writer, &tree));
        *at.get_mut(&mut bytes) = byte;
        if let Ok(value) = checked(&bytes) {
            let copy = encode(|writer| _ = writer.value(value));
            prop_assert!(checked(&copy).is_ok());
        }
    }
}

#[test]
fn a_composite_leaves_out_the_nulls_at_its_end() {
    let bytes =
        encode(|writer| _ = writer.composite(0x16, |fields| _ = fields.null().uint(7).null().flag(false)));
    assert_eq!(bytes, [0x00, 0x53, 0x16, 0xc0, 4, 2, 0x40, 0x52, 7]);
    assert_eq!(
        encode(|writer| _ = writer.composite(0x24, |fields| _ = fields.null())),
        [0x00, 0x53, 0x24, 0x45]
    );
}

#[test]
fn the_elements_of_an_array_share_its_descriptor() {
    let Ok(Value::Array(items)) = checked(&[0xe0, 7, 2, 0x00, 0x53, 9, 0x50, 1, 2]) else { panic!() };
    for (item, number) in items.zip(1..) {
        let Ok(Value::Described(described)) = item else { panic!() };
        assert_eq!(
            (described.descriptor, described.value()),
            (Descriptor::Code(9), Ok(Value::Ubyte(number)))
        );
    }
}

#[test]
fn counts_that_the_bytes_cannot_hold_are_refused() {
    let count = u32::MAX;
    assert_eq!(
        checked(&[0xd0, 0, 0, 0, 5, 255, 255, 255, 255, 0x40]),
        Err(DecodeError::Count { count, bytes: 1 })
    );
    assert_eq!(
        checked(&[0xf0, 0, 0, 0, 5, 255, 255, 255, 255, 0x40]),
        Err(DecodeError::Count { count, bytes: 0 })
    );
    assert_eq!(checked(&[0xc0, 3, 1, 0x40, 0x40]), Err(DecodeError::Count { count: 0, bytes: 1 }));
    assert_eq!(checked(&[0xc1, 2, 1, 0x40]), Err(DecodeError::OddMap(1)));
    assert_eq!(
        checked(&[0xb0, 255, 255, 255, 255]),
        Err(DecodeError::Truncated { needed: count as usize, left: 0 })
    );
}

#[test]
fn nesting_ends_at_the_limit() {
    let lists = |depth| (0..depth).fold(Tree::Plain(Value::Null), |tree, _| Tree::List(vec![tree]));
    assert!(checked(&encode(|writer| write(writer, &lists(MAX_DEPTH)))).is_ok());
    assert_eq!(checked(&encode(|writer| write(writer, &lists(MAX_DEPTH + 1)))), Err(DecodeError::TooDeep));
    assert_eq!(checked(&[0x00, 0x44].repeat(100_000)), Err(DecodeError::TooDeep));
}
