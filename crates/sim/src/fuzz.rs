//! Parsers that are given anything: none may panic, and what passes must mean the same to whoever reads it
//! next.
//!
//! Each property is tried with input that is likelier than chance to be nearly right, and by `scripts/fuzz`
//! with input that was found to lead somewhere new.

use std::io::Read as _;

use proptest::prelude::*;

/// Tests properties in both ways: `name_of_the_test: property, PARTS;`. A property is a function of `&str` or of
/// `&[u8]`, and panics when it does not hold; parts are what its input is likely to have.
#[macro_export]
macro_rules! given_anything {
    ($($name:ident: $property:ident, $parts:expr;)*) => {
        $crate::proptest::proptest! {$(
            #[test]
            fn $name(input in $crate::fuzz::input($parts)) {
                $crate::fuzz::Property::try_with(&$property, &input);
            }
        )*}

        /// Read their input from stdin.
        mod fuzz {$(
            #[test]
            #[ignore = "for scripts/fuzz"]
            fn $name() {
                $crate::fuzz::Property::try_with(&super::$property, &$crate::fuzz::given());
            }
        )*}
    };
}

/// What should hold for any input.
pub trait Property<Kind> {
    /// Panics if it does not.
    fn try_with(&self, input: &[u8]);
}

/// Of text.
#[derive(Debug)]
pub enum Text {}

/// Of bytes.
#[derive(Debug)]
pub enum Bytes {}

impl<F: Fn(&str)> Property<Text> for F {
    fn try_with(&self, input: &[u8]) {
        self(&String::from_utf8_lossy(input));
    }
}

impl<F: Fn(&[u8])> Property<Bytes> for F {
    fn try_with(&self, input: &[u8]) {
        self(input);
    }
}

/// Some of these parts one after the other, with something else in between now and then.
pub fn input(parts: &'static [&'static str]) -> impl Strategy<Value = Vec<u8>> {
    let part = prop_oneof![
        6 => proptest::sample::select(parts).prop_map(str::to_owned),
        1 => "\\PC{0,3}",
    ];
    proptest::collection::vec(part, 0..12).prop_map(|parts| parts.concat().into_bytes())
}

/// What the fuzzer gives.
///
/// # Panics
/// If it gives nothing.
#[must_use]
pub fn given() -> Vec<u8> {
    let mut input = Vec::new();
    std::io::stdin().read_to_end(&mut input).expect("stdin is a file");
    input
}
