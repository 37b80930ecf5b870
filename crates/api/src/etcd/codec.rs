//! The proto3 JSON mapping of 64-bit integers, bytes and enums, as etcd's gateway applies it.
//!
//! Input is lenient: integers as numbers or strings, enums by name or number, base64 in either
//! alphabet with or without padding, and `null` for a default value. Output is canonical: 64-bit
//! integers as strings, enums by name, and standard base64 with padding.

use std::fmt;
use std::marker::PhantomData;

use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
use base64::engine::{DecodePaddingMode, Engine as _};
use bytes::Bytes;
use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use utoipa::ToSchema;

/// Writes padding, and reads text with or without it.
const LENIENT: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

#[cfg(any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon")))]
static STANDARD: std::sync::LazyLock<base64::engine::Simd> =
    std::sync::LazyLock::new(|| base64::engine::Simd::standard(LENIENT));
#[cfg(not(any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon"))))]
static STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);

/// Predicate for `skip_serializing_if`: proto3 omits a field that has its default value.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Deserializes a list, string or flag, and maps `null` to its default value.
pub(super) fn nullable<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::<T>::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// A signed 64-bit integer as a decimal string. Requests may also use a JSON number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
#[schema(value_type = String, format = "int64", pattern = "^-?[0-9]{1,19}$")]
pub struct Int(#[serde(serialize_with = "decimal", deserialize_with = "integer")] pub i64);

/// An unsigned 64-bit integer as a decimal string. Requests may also use a JSON number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
#[schema(value_type = String, format = "uint64", pattern = "^[0-9]{1,20}$")]
pub struct Uint(#[serde(serialize_with = "decimal", deserialize_with = "integer")] pub u64);

/// Bytes encoded as base64.
#[derive(Clone, Debug, Default, PartialEq, Eq, ToSchema)]
#[schema(value_type = String, format = "byte")]
pub struct Blob(pub Bytes);

impl Blob {
    /// Returns true if there are no bytes.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(BlobVisitor)
    }
}

fn decimal<S: Serializer>(value: &impl itoa::Integer, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(itoa::Buffer::new().format(*value))
}

fn integer<'de, D: Deserializer<'de>, T>(deserializer: D) -> Result<T, D::Error>
where
    IntVisitor<T>: Visitor<'de, Value = T>,
{
    deserializer.deserialize_any(IntVisitor::<T>(PhantomData))
}

struct IntVisitor<T>(PhantomData<T>);

impl<T> Visitor<'_> for IntVisitor<T>
where
    T: Default + TryFrom<i64> + TryFrom<u64> + std::str::FromStr,
{
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a 64-bit integer, as a number or a decimal string")
    }

    fn visit_unit<E: de::Error>(self) -> Result<T, E> {
        Ok(T::default())
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<T, E> {
        T::try_from(value).map_err(|_| E::invalid_value(de::Unexpected::Signed(value), &self))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<T, E> {
        T::try_from(value).map_err(|_| E::invalid_value(de::Unexpected::Unsigned(value), &self))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
    }
}

struct BlobVisitor;

impl Visitor<'_> for BlobVisitor {
    type Value = Blob;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a base64 string")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Blob, E> {
        Ok(Blob::default())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Blob, E> {
        const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);
        // Scanning for the alphabet takes longer than decoding, so it happens only after an error.
        let decoded = match STANDARD.decode(text) {
            Err(_) if text.contains(['-', '_']) => URL_SAFE.decode(text),
            decoded => decoded,
        };
        match decoded {
            Ok(bytes) => Ok(Blob(bytes.into())),
            Err(error) => Err(E::custom(format_args!("illegal base64 data: {error}"))),
        }
    }
}

/// A protobuf enum.
pub trait ProtoEnum: Copy + Default + PartialEq + 'static {
    /// The name of the enum.
    const NAME: &str;
    /// The names and values, indexed by their protobuf number. The first is the default.
    const VALUES: &[(&'static str, Self)];
}

/// A protobuf enum value in its JSON form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Enum<T>(pub T);

impl<T: ProtoEnum> Enum<T> {
    /// Returns the protobuf name of the value, such as `NOT_EQUAL`.
    #[must_use]
    pub fn name(self) -> &'static str {
        T::VALUES.iter().find(|(_, value)| *value == self.0).map_or("", |(name, _)| name)
    }
}

impl<'de, T: ProtoEnum> Deserialize<'de> for Enum<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(EnumVisitor(PhantomData))
    }
}

impl<T: ProtoEnum> Serialize for Enum<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// Defines a [`ProtoEnum`] with its OpenAPI schema. List the values in protobuf number order.
macro_rules! proto_enum {
    (
        #[doc = $doc:literal]
        $name:ident { $default:ident = $default_text:literal, $($variant:ident = $text:literal,)* }
    ) => {
        #[doc = $doc]
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub enum $name {
            #[doc = concat!("`", $default_text, "`")]
            #[default]
            $default,
            $(#[doc = concat!("`", $text, "`")] $variant,)*
        }

        impl $crate::etcd::ProtoEnum for $name {
            const NAME: &str = stringify!($name);
            const VALUES: &[(&'static str, Self)] =
                &[($default_text, Self::$default), $(($text, Self::$variant),)*];
        }

        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                utoipa::openapi::ObjectBuilder::new()
                    .schema_type(utoipa::openapi::schema::Type::String)
                    .description(Some($doc.trim()))
                    .enum_values(Some([$default_text, $($text,)*]))
                    .into()
            }
        }

        impl utoipa::ToSchema for $name {}
    };
}
pub(super) use proto_enum;

struct EnumVisitor<T>(PhantomData<T>);

impl<T: ProtoEnum> Visitor<'_> for EnumVisitor<T> {
    type Value = Enum<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name or number of one of")?;
        T::VALUES.iter().try_for_each(|(name, _)| write!(f, " {name}"))
    }

    fn visit_unit<E: de::Error>(self) -> Result<Enum<T>, E> {
        Ok(Enum::default())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Enum<T>, E> {
        usize::try_from(number)
            .ok()
            .and_then(|number| T::VALUES.get(number))
            .map(|(_, value)| Enum(*value))
            .ok_or_else(|| E::invalid_value(de::Unexpected::Unsigned(number), &self))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Enum<T>, E> {
        match u64::try_from(number) {
            Ok(number) => self.visit_u64(number),
            Err(_) => Err(E::invalid_value(de::Unexpected::Signed(number), &self)),
        }
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Enum<T>, E> {
        T::VALUES
            .iter()
            .find(|(name, _)| *name == text)
            .map(|(_, value)| Enum(*value))
            .ok_or_else(|| E::invalid_value(de::Unexpected::Str(text), &self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_parse_from_numbers_or_strings_and_serialize_as_strings() {
        for text in ["5", "\"5\""] {
            assert_eq!(serde_json::from_str::<Int>(text).unwrap(), Int(5));
        }
        assert_eq!(serde_json::from_str::<Int>("null").unwrap(), Int(0));
        assert_eq!(serde_json::from_str::<Int>("\"-1\"").unwrap(), Int(-1));
        assert_eq!(serde_json::to_string(&Int(i64::MIN)).unwrap(), "\"-9223372036854775808\"");
        for bad in ["1.5", "\"\"", "\"x\"", "true", "9223372036854775808", "[]"] {
            assert!(serde_json::from_str::<Int>(bad).is_err(), "{bad}");
        }
        assert!(serde_json::from_str::<Uint>("-1").is_err());
    }

    #[test]
    fn base64_parses_in_either_alphabet_with_or_without_padding() {
        for text in ["\"//8=\"", "\"__8=\"", "\"//8\"", "\"__8\""] {
            assert_eq!(serde_json::from_str::<Blob>(text).unwrap().0, &[0xff, 0xff][..]);
        }
        let error = serde_json::from_str::<Blob>("\"!!!\"").unwrap_err();
        assert!(error.to_string().starts_with("illegal base64 data"), "{error}");
    }
}
