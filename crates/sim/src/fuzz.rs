//! Fuzz targets for parsers: no input may cause a panic, and accepted input must mean the same to
//! the next reader.
//!
//! Each property runs as a proptest on input built from plausible fragments, and under
//! `scripts/fuzz` with coverage-guided input.

use std::io::Read as _;

use proptest::prelude::*;

/// Defines a proptest and a fuzz target for each `test_name: property, FRAGMENTS;`. A property is a
/// function of `&str` or `&[u8]` that panics on a violation. The fragments are tokens from which
/// input is built.
#[macro_export]
macro_rules! given_anything {
    ($($name:ident: $property:ident, $parts:expr;)*) => {
        $crate::proptest::proptest! {$(
            #[test]
            fn $name(input in $crate::fuzz::input($parts)) {
                $crate::fuzz::Property::try_with(&$property, &input);
            }
        )*}

        /// Fuzz targets, which read their input from stdin.
        mod fuzz {$(
            #[test]
            #[ignore = "for scripts/fuzz"]
            fn $name() {
                $crate::fuzz::Property::try_with(&super::$property, &$crate::fuzz::given());
            }
        )*}
    };
}

/// A property that must hold for any input.
pub trait Property<Kind> {
    /// Checks the property, and panics on a violation.
    fn try_with(&self, input: &[u8]);
}

/// Marks a property of `&str`.
#[derive(Debug)]
pub enum Text {}

/// Marks a property of `&[u8]`.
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

/// Generates a concatenation of `parts`, with occasional random characters in between.
pub fn input(parts: &'static [&'static str]) -> impl Strategy<Value = Vec<u8>> {
    let part = prop_oneof![
        6 => proptest::sample::select(parts).prop_map(str::to_owned),
        1 => "\\PC{0,3}",
    ];
    proptest::collection::vec(part, 0..12).prop_map(|parts| parts.concat().into_bytes())
}

/// Reads the fuzzer's input from stdin.
///
/// # Panics
///
/// If stdin cannot be read.
#[must_use]
pub fn given() -> Vec<u8> {
    let mut input = Vec::new();
    std::io::stdin().read_to_end(&mut input).expect("stdin is a file");
    input
}
