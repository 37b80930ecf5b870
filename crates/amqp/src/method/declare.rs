//! The macro that generates the method structs and their codec.

/// Declares `Struct = (class, method, "name") [reserved types] { fields } [reserved types];`, with the
/// fields in their wire order. The decoder skips reserved fields, and the encoder writes defaults.
///
/// The structs are exhaustive, because the protocol version fixes their fields.
macro_rules! methods {
    ($(
        $(#[$doc:meta])*
        $name:ident = ($class:literal, $method:literal, $text:literal)
        $([$($leading:ty),*])?
        { $($(#[$field_doc:meta])* $field:ident: $kind:ty),* $(,)? }
        $([$($trailing:ty),*])?;
    )*) => {
        $(
            #[doc = concat!("`", $text, "`.")]
            $(#[$doc])*
            #[derive(Clone, Debug, Default, PartialEq, Eq)]
            pub struct $name {
                $($(#[$field_doc])* pub $field: $kind,)*
            }

            impl $name {
                /// The class and method numbers.
                pub const ID: MethodId = MethodId::new($class, $method);

                /// Appends the method as a frame.
                pub fn encode(&self, channel: u16, out: &mut impl Output) {
                    envelope::put(FrameKind::Method, channel, out, |out| {
                        let mut writer = Writer::new(out);
                        Self::ID.class.write(&mut writer);
                        Self::ID.method.write(&mut writer);
                        $($(<$leading>::default().write(&mut writer);)*)?
                        $(self.$field.write(&mut writer);)*
                        $($(<$trailing>::default().write(&mut writer);)*)?
                    });
                }

                fn read(reader: &mut Reader<'_>) -> Result<Self, Exception> {
                    $($(read_field::<$leading>(reader, $text, "a reserved field")?;)*)?
                    $(let $field = read_field(reader, $text, stringify!($field))?;)*
                    $($(read_field::<$trailing>(reader, $text, "a reserved field")?;)*)?
                    reader.finish().map_err(|error| error.at($text, "the last field"))?;
                    Ok(Self { $($field),* })
                }
            }

            impl From<$name> for Method {
                fn from(method: $name) -> Self {
                    Self::$name(method)
                }
            }
        )*

        /// Any method, in either direction.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Method {
            $(#[doc = concat!("`", $text, "`.")] $(#[$doc])* $name($name),)*
        }

        impl Method {
            /// Returns the class and method numbers.
            #[must_use]
            pub const fn id(&self) -> MethodId {
                match self {
                    $(Self::$name(_) => $name::ID,)*
                }
            }

            /// Returns the name in the specification, such as `basic.publish`.
            #[must_use]
            pub const fn name(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => $text,)*
                }
            }

            /// Appends the method as a frame.
            pub fn encode(&self, channel: u16, out: &mut impl Output) {
                match self {
                    $(Self::$name(method) => method.encode(channel, out),)*
                }
            }

            fn read_arguments(id: MethodId, reader: &mut Reader<'_>) -> Result<Self, Exception> {
                match id {
                    $($name::ID => $name::read(reader).map(Self::$name),)*
                    _ => Err(unknown_method(id)),
                }
            }
        }
    };
}

pub(super) use methods;
