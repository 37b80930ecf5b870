//! Serialization tests of the broker types.

use super::*;

#[test]
fn data_is_preserved_byte_for_byte() {
    let line: PublishLine = serde_json::from_str(r#"{"data":{"a": 1.0,  "b":2e1}}"#).unwrap();
    assert_eq!(line.data.unwrap().get(), r#"{"a": 1.0,  "b":2e1}"#);
}

#[test]
fn filter_condition_parses_from_string_or_prefix() {
    let spec: SubscriptionSpec =
        serde_json::from_str(r#"{"filter":{"kind":"late","to":{"prefix":"JF"}}}"#).unwrap();
    assert_eq!(spec.filter["kind"], Condition::Equals("late".into()));
    assert_eq!(spec.filter["to"], Condition::Prefix { prefix: "JF".into() });
}

#[test]
fn unknown_field_is_rejected() {
    assert!(serde_json::from_str::<QueueSpec>(r#"{"capasity":{"messages":1}}"#).is_err());
    assert!(serde_json::from_str::<PullRequest>(r#"{"wait":1}"#).is_err());
}

#[test]
fn null_is_valid_payload() {
    let line: SendLine = serde_json::from_str(r#"{"data":null}"#).unwrap();
    assert_eq!(line.data.unwrap().get(), "null");
}
