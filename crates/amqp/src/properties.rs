//! The content properties of the class `basic`.

use bytes::Bytes;

use crate::exception::{Exception, ReplyCode};
use crate::short_string::ShortString;
use crate::table::FieldTable;
use crate::wire::{Field, Output, Reader, Writer};

const SUBJECT: &str = "the message properties";
/// The flags that announce a fifteenth property and a second word of flags. `basic` has neither.
const UNUSED_FLAGS: u16 = 0b11;

/// Declares the properties in their wire order, each with its bit in the property flags.
macro_rules! properties {
    ($($(#[$doc:meta])* $bit:literal $name:ident: $kind:ty,)*) => {
        /// The metadata of a message. Decoding and encoding it reproduces the publisher's bytes.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct Properties {
            $($(#[$doc])* pub $name: Option<$kind>,)*
        }

        impl Properties {
            /// Appends the property flags and the properties.
            pub fn encode(&self, out: &mut impl Output) {
                let mut writer = Writer::new(out);
                let flags = 0 $(| u16::from(self.$name.is_some()) << $bit)*;
                flags.write(&mut writer);
                $(if let Some(value) = &self.$name {
                    value.write(&mut writer);
                })*
            }

            fn read_fields(flags: u16, reader: &mut Reader<'_>) -> Result<Self, Exception> {
                let mut properties = Self::default();
                $(if flags & (1 << $bit) != 0 {
                    let value = Field::read(reader);
                    properties.$name = Some(value.map_err(|error| error.at(SUBJECT, stringify!($name)))?);
                })*
                Ok(properties)
            }
        }
    };
}

properties! {
    /// The MIME type of the body.
    15 content_type: ShortString,
    /// The encoding of the body, such as `gzip`.
    14 content_encoding: ShortString,
    /// The application's headers.
    13 headers: FieldTable,
    /// 1 for a transient message, and 2 for a persistent one.
    12 delivery_mode: u8,
    /// The priority, where 0 is the lowest.
    11 priority: u8,
    /// The id that a reply repeats from its request.
    10 correlation_id: ShortString,
    /// The queue for a reply.
    9 reply_to: ShortString,
    /// The time to live, as decimal milliseconds.
    8 expiration: ShortString,
    /// The application's id of the message.
    7 message_id: ShortString,
    /// The application's timestamp, in Unix seconds.
    6 timestamp: u64,
    /// The application's message type. The specification calls it `type`.
    5 message_type: ShortString,
    /// The publishing user.
    4 user_id: ShortString,
    /// The publishing application.
    3 app_id: ShortString,
    /// A reserved property, which some clients still offer.
    2 cluster_id: ShortString,
}

impl Properties {
    /// Decodes the result of [`Self::encode`].
    ///
    /// # Errors
    ///
    /// If a property is malformed, or bytes follow the last one.
    pub fn decode(encoded: &Bytes) -> Result<Self, Exception> {
        Self::read(&mut Reader::new(encoded))
    }

    /// Reads properties that extend to the end of the input.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Exception> {
        let flags = u16::read(reader).map_err(|error| error.at(SUBJECT, "the flags field"))?;
        if flags & UNUSED_FLAGS != 0 {
            let detail = format!("the property flags {flags:#06x} announce an unknown property");
            return Err(Exception::new(ReplyCode::SyntaxError, detail));
        }
        let properties = Self::read_fields(flags, reader)?;
        reader.finish().map_err(|error| error.at(SUBJECT, "the last property"))?;
        Ok(properties)
    }
}
