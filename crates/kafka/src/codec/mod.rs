//! Derives the decoder and the encoder of a struct from one declaration.
//!
//! [`structs!`] turns a declaration into a struct and a table of its fields. The functions in
//! [`layout`] interpret that table. They are not generic, so a further message adds little code.

mod declare;
#[cfg(test)]
pub(crate) mod inspect;
pub(crate) mod layout;
#[cfg(test)]
mod tests;
mod types;
mod values;

pub(crate) use declare::structs;
pub use types::{Float64, Records, ResponseCode, TaggedField, Uuid};

use crate::wire::{Decoded, Reader, Writer};
#[cfg(test)]
use inspect::Inspect;

/// Tests can examine and fill every value. This is the empty counterpart of their trait.
#[cfg(not(test))]
pub(crate) trait Inspect {}
#[cfg(not(test))]
impl<T> Inspect for T {}

/// A type that a field can have.
pub(crate) trait Value: Inspect {
    /// Decodes into `self`, which must have its default value.
    fn read(&mut self, reader: &mut Reader<'_>) -> Decoded<()>;

    fn write(&self, writer: &mut Writer);

    /// Like [`Self::write`], for a version in which the field must not be null.
    fn write_non_null(&self, writer: &mut Writer) {
        self.write(writer);
    }
}

/// A type that a field can have inside an `Option`.
pub(crate) trait Nullable: Value + Default {
    fn read_nullable(reader: &mut Reader<'_>) -> Decoded<Option<Self>>;

    fn write_nullable(value: Option<&Self>, writer: &mut Writer);
}

/// Decodes a value in the reader's format.
pub(crate) fn read<T: Value + Default>(reader: &mut Reader<'_>) -> Decoded<T> {
    let mut value = T::default();
    value.read(reader)?;
    Ok(value)
}
