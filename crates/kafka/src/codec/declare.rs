//! The syntax of declarations.

/// Declares structs of the protocol, with their fields in the order of the wire.
///
/// ```text
/// structs! {
///     pub struct ExampleResponse {
///         error_code: ResponseCode,
///         name: Option<String> { versions: 0..=12, nullable: 10.. },
///         leader_epoch: i32 { versions: 12.., tag: 0, default: -1 },
///     }
/// }
/// ```
///
/// A field without braces exists in every version of its struct. The properties have this order, and
/// only the first is required:
///
/// | Property | Meaning |
/// | --- | --- |
/// | `versions` | The versions that have the field. Other versions neither read nor write it. |
/// | `nullable` | The versions in which an `Option` can be null; by default all. Others write `None` as empty. |
/// | `tag` | Makes it a tagged field, which is written only if it differs from its default. |
/// | `default` | The value of an absent field; by default zero, empty or `None`. |
/// | `omittable` | A request may end before the field. Kafka rejects that, but release 0.2.0 did not read it. |
///
/// Each struct also gets the field `unknown_tagged_fields`, and a setter with the name of each field.
macro_rules! structs {
    ($(
        $(#[$struct_attribute:meta])*
        $visibility:vis struct $name:ident {$(
            $(#[$field_attribute:meta])*
            $field:ident: $type:ty $({
                versions: $first:literal $(..)? $(..= $last:literal)?
                $(, nullable: $first_nullable:literal ..)?
                $(, tag: $tag:literal)?
                $(, default: $default:expr)?
                $(, omittable: $is_omittable:literal)?
            })?,
        )*}
    )*) => {$(
        $(#[$struct_attribute])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        $visibility struct $name {
            $($(#[$field_attribute])* $visibility $field: $type,)*
            /// The tagged fields that this release does not know. Only flexible versions have any.
            $visibility unknown_tagged_fields: Vec<$crate::codec::TaggedField>,
        }

        #[allow(dead_code, reason = "a private struct needs few of its setters")]
        impl $name {
            const FIELDS: &[$crate::codec::layout::Field] = &[$(
                $crate::codec::layout::Field {
                    #[cfg(test)]
                    name: stringify!($field),
                    $(
                        first_version: $first,
                        $(last_version: $last,)?
                        $(first_nullable_version: $first_nullable,)?
                        $(tag: Some($tag),)?
                        $(is_omittable: $is_omittable,)?
                    )?
                    ..$crate::codec::layout::Field::IN_ALL_VERSIONS
                },
            )*];

            /// Returns true if the tagged field with this tag has its default value.
            fn has_default(&self, _tag: u32) -> bool {
                $($($(
                    if _tag == $tag {
                        return self.$field == Self::default().$field;
                    }
                )?)?)*
                true
            }

            $(
                #[inline]
                #[must_use]
                #[allow(clippy::wrong_self_convention, reason = "the name is that of the field")]
                $visibility fn $field(mut self, $field: $type) -> Self {
                    self.$field = $field;
                    self
                }
            )*
        }

        #[allow(clippy::derivable_impls, reason = "other declarations have defaults")]
        impl Default for $name {
            fn default() -> Self {
                Self {
                    $($field: $crate::codec::structs!(@default $($($default)?)?),)*
                    unknown_tagged_fields: Vec::new(),
                }
            }
        }

        impl $crate::codec::Value for $name {
            fn read(&mut self, reader: &mut $crate::wire::Reader<'_>) -> $crate::wire::Decoded<()> {
                $crate::codec::layout::read_struct(
                    reader,
                    Self::FIELDS,
                    &mut [$(&mut self.$field),*],
                    &mut self.unknown_tagged_fields,
                )
            }

            fn write(&self, writer: &mut $crate::wire::Writer) {
                $crate::codec::layout::write_struct(
                    writer,
                    Self::FIELDS,
                    &[$(&self.$field),*],
                    &self.unknown_tagged_fields,
                    &|tag| self.has_default(tag),
                );
            }
        }

        impl $crate::codec::layout::Struct for $name {}

        #[cfg(test)]
        impl $crate::codec::inspect::Inspect for $name {
            fn to_json(&self, version: i16) -> serde_json::Value {
                $crate::codec::inspect::struct_to_json(
                    version,
                    Self::FIELDS,
                    &[$(&self.$field),*],
                    &self.unknown_tagged_fields,
                    &|tag| self.has_default(tag),
                )
            }

            fn randomize(&mut self, generator: &mut $crate::codec::inspect::Generator) {
                generator.fill_struct(
                    Self::FIELDS,
                    &mut [$(&mut self.$field),*],
                    &mut self.unknown_tagged_fields,
                );
            }
        }
    )*};

    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}

pub(crate) use structs;
