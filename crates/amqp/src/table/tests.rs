use proptest::prelude::*;

use super::*;
use crate::ReplyCode;

fn any_value() -> impl Strategy<Value = Value> {
    let bytes = || any::<Vec<u8>>().prop_map(Bytes::from);
    let leaf = prop_oneof![
        any::<bool>().prop_map(Value::Bool),
        any::<i8>().prop_map(Value::I8),
        any::<u8>().prop_map(Value::U8),
        any::<i16>().prop_map(Value::I16),
        any::<u16>().prop_map(Value::U16),
        any::<i32>().prop_map(Value::I32),
        any::<u32>().prop_map(Value::U32),
        any::<i64>().prop_map(Value::I64),
        any::<i64>().prop_map(Value::LongLong),
        (-1e9_f32..1e9).prop_map(Value::F32),
        (-1e99..1e99).prop_map(Value::F64),
        any::<(u8, i32)>().prop_map(|(scale, unscaled)| Value::Decimal { scale, unscaled }),
        bytes().prop_map(Value::String),
        bytes().prop_map(Value::Bytes),
        any::<u64>().prop_map(Value::Timestamp),
        Just(Value::Void),
    ];
    leaf.prop_recursive(3, 16, 4, |inner| {
        let items = prop::collection::vec(inner.clone(), 0..4);
        let fields = prop::collection::vec(("[ab]{0,2}", inner), 0..4);
        prop_oneof![
            items.prop_map(|items| Value::Array(items.into_iter().collect())),
            fields.prop_map(|fields| Value::Table(fields.into_iter().collect())),
        ]
    })
}

fn decode(fields: &[u8]) -> Result<FieldTable, Exception> {
    FieldTable::decode(Bytes::copy_from_slice(fields))
}

proptest! {
    #[test]
    fn table_behaves_like_list_of_fields(
        mut fields in prop::collection::vec(("[ab]{0,2}", any_value()), 0..6),
        name in "[ab]{0,2}",
        value in any_value(),
    ) {
        let list = |table: &FieldTable| -> Vec<_> {
            table.iter().map(|(name, value)| (name.to_string(), value)).collect()
        };
        let built: FieldTable = fields.iter().cloned().collect();
        let mut table = decode(built.as_bytes()).unwrap();
        prop_assert_eq!(&list(&table), &fields);
        let first = fields.iter().find(|(other, _)| *other == name).map(|(_, value)| value.clone());
        prop_assert_eq!(table.get(&name), first);

        table.insert(&name, value.clone());
        fields.retain(|(other, _)| *other != name);
        fields.push((name, value));
        prop_assert_eq!(list(&table), fields);
    }

    #[test]
    fn truncated_field_is_rejected(value in any_value()) {
        let table = FieldTable::new().with("name", value);
        for length in 1..table.as_bytes().len() {
            prop_assert_eq!(decode(&table.as_bytes()[..length]).unwrap_err().code, ReplyCode::FrameError);
        }
    }
}

#[test]
fn values_have_rabbitmq_tags() {
    for (encoded, value) in [
        (&b"t\x01"[..], Value::Bool(true)),
        (b"b\xff", Value::I8(-1)),
        (b"B\xff", Value::U8(255)),
        (b"s\xff\xfe", Value::I16(-2)),
        (b"u\xff\xfe", Value::U16(65_534)),
        (b"I\xff\xff\xff\xfe", Value::I32(-2)),
        (b"i\0\0\x01\0", Value::U32(256)),
        (b"l\xff\xff\xff\xff\xff\xff\xff\xfe", Value::I64(-2)),
        (b"L\0\0\0\0\0\0\0\x02", Value::LongLong(2)),
        (b"f\x3f\xc0\0\0", Value::F32(1.5)),
        (b"d\x3f\xf8\0\0\0\0\0\0", Value::F64(1.5)),
        (b"D\x02\0\0\x01\x3a", Value::Decimal { scale: 2, unscaled: 314 }),
        (b"S\0\0\0\x01a", "a".into()),
        (b"x\0\0\0\x01\xff", Value::Bytes(Bytes::from_static(b"\xff"))),
        (b"T\0\0\0\0\0\0\0\x09", Value::Timestamp(9)),
        (b"A\0\0\0\x01V", Value::Array([Value::Void].into_iter().collect())),
        (b"F\0\0\0\0", FieldTable::new().into()),
        (b"V", Value::Void),
    ] {
        let field = [b"\x01n", encoded].concat();
        assert_eq!(decode(&field).unwrap().get("n").as_ref(), Some(&value));
        assert_eq!(FieldTable::new().with("n", value).as_bytes(), field);
    }
}

#[test]
fn nesting_is_limited() {
    let in_table = |value: Value| Value::Table(FieldTable::new().with("", value));
    let in_array = |value: Value| Value::Array([value].into_iter().collect());
    for wrap in [in_table, in_array] {
        let nested = |depth: usize| {
            let value = (1..depth).fold(Value::Void, |value, _| wrap(value));
            decode(FieldTable::new().with("", value).as_bytes())
        };
        assert!(nested(MAX_NESTING).is_ok());
        assert_eq!(nested(MAX_NESTING + 1).unwrap_err().code, ReplyCode::SyntaxError);
    }
}

#[test]
fn unknown_tag_and_excessive_length_are_rejected() {
    assert_eq!(decode(b"\x01nZ").unwrap_err().code, ReplyCode::SyntaxError);
    assert_eq!(decode(b"\x01nA\0\0\0\x01Z").unwrap_err().code, ReplyCode::SyntaxError);
    assert_eq!(decode(b"\x01nS\xff\xff\xff\xffa").unwrap_err().code, ReplyCode::FrameError);
}
