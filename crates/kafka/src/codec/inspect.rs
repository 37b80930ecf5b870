//! Lets tests list the fields of any message, and fill them with random values.

use bytes::Bytes;
use proptest::prelude::Rng as _;
use proptest::test_runner::TestRng;
use serde_json::{Map, Value as Json, json};

use super::layout::Field;
use super::{Float64, Records, ResponseCode, TaggedField, Uuid, Value};
use crate::wire::Format;

pub(crate) trait Inspect {
    /// Returns the fields that `version` has. Bytes and UUIDs are in hexadecimal.
    fn to_json(&self, version: i16) -> Json;

    /// Sets a random value that the generator's format can express.
    fn randomize(&mut self, generator: &mut Generator);
}

pub(crate) fn struct_to_json(
    version: i16,
    fields: &[Field],
    values: &[&dyn Value],
    unknown: &[TaggedField],
    has_default: &dyn Fn(u32) -> bool,
) -> Json {
    let mut object = Map::new();
    for (field, value) in fields.iter().zip(values) {
        if field.exists_in(version) && !field.tag.is_some_and(has_default) {
            object.insert(field.name.trim_start_matches("r#").to_owned(), value.to_json(version));
        }
    }
    for field in unknown {
        object.insert(format!("tag_{}", field.tag), field.data.to_json(version));
    }
    object.into()
}

pub(crate) struct Generator {
    random: TestRng,
    format: Format,
    /// The field that is being filled can be null in this version.
    allows_null: bool,
}

impl Generator {
    pub(crate) fn new(random: TestRng, format: Format) -> Self {
        Self { random, format, allows_null: false }
    }

    fn below(&mut self, limit: u32) -> u32 {
        self.random.next_u32() % limit
    }

    /// Some lengths need two bytes as a varint.
    fn length(&mut self) -> u32 {
        if self.below(8) == 0 { 120 + self.below(16) } else { self.below(4) }
    }

    fn bytes(&mut self) -> Bytes {
        (0..self.length()).map(|_| self.below(256) as u8).collect()
    }

    pub(crate) fn fill_struct(
        &mut self,
        fields: &[Field],
        values: &mut [&mut dyn Value],
        unknown: &mut Vec<TaggedField>,
    ) {
        let version = self.format.version;
        for (field, value) in fields.iter().zip(values) {
            let keeps_default = field.tag.is_some() && self.below(2) == 0;
            if field.exists_in(version) && !keeps_default {
                self.allows_null = version >= field.first_nullable_version;
                value.randomize(self);
            }
        }
        for tag in [50, 5_000] {
            if self.format.is_flexible && self.below(4) == 0 {
                unknown.push(TaggedField::new(tag, self.bytes()));
            }
        }
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Inspect for $integer {
            fn to_json(&self, _version: i16) -> Json {
                json!(self)
            }

            fn randomize(&mut self, generator: &mut Generator) {
                *self = generator.random.next_u64() as Self;
            }
        }
    )*};
}

integers!(i8, i16, i32, i64, u16, u32);

impl Inspect for bool {
    fn to_json(&self, _version: i16) -> Json {
        json!(self)
    }

    fn randomize(&mut self, generator: &mut Generator) {
        *self = generator.below(2) == 0;
    }
}

impl Inspect for ResponseCode {
    fn to_json(&self, _version: i16) -> Json {
        json!(self.number())
    }

    fn randomize(&mut self, generator: &mut Generator) {
        self.0.randomize(generator);
    }
}

impl Inspect for Float64 {
    fn to_json(&self, _version: i16) -> Json {
        json!(f64::from(*self))
    }

    fn randomize(&mut self, generator: &mut Generator) {
        self.0 = generator.random.next_u64();
    }
}

impl Inspect for Uuid {
    fn to_json(&self, _version: i16) -> Json {
        json!(format!("{self:?}"))
    }

    fn randomize(&mut self, generator: &mut Generator) {
        *self = Self::from_bytes(std::array::from_fn(|_| generator.below(256) as u8));
    }
}

impl Inspect for String {
    fn to_json(&self, _version: i16) -> Json {
        json!(self)
    }

    fn randomize(&mut self, generator: &mut Generator) {
        *self = generator.bytes().into_iter().map(char::from).collect();
    }
}

impl Inspect for Bytes {
    fn to_json(&self, _version: i16) -> Json {
        json!(self.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
    }

    fn randomize(&mut self, generator: &mut Generator) {
        *self = generator.bytes();
    }
}

impl Inspect for Records {
    fn to_json(&self, _version: i16) -> Json {
        json!(format!("{} bytes", self.len()))
    }

    fn randomize(&mut self, generator: &mut Generator) {
        for _ in 0..generator.below(3) {
            self.push(generator.bytes());
        }
    }
}

impl<T: Inspect + Default> Inspect for Option<T> {
    fn to_json(&self, version: i16) -> Json {
        self.as_ref().map_or(Json::Null, |value| value.to_json(version))
    }

    fn randomize(&mut self, generator: &mut Generator) {
        if !generator.allows_null || generator.below(3) > 0 {
            self.insert(T::default()).randomize(generator);
        }
    }
}

impl<T: Inspect + Default> Inspect for Vec<T> {
    fn to_json(&self, version: i16) -> Json {
        self.iter().map(|element| element.to_json(version)).collect()
    }

    fn randomize(&mut self, generator: &mut Generator) {
        self.resize_with(generator.below(3) as usize, T::default);
        for element in self {
            element.randomize(generator);
        }
    }
}
