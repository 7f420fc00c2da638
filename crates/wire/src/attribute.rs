//! `leasehold.v1.Attribute`, whose value arrives as `value` or as `text`.
//!
//! It is decoded by hand so that both fields fill one: no reader of the message can overlook the second form.

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};

const NAME: u32 = 1;
const VALUE: u32 = 2;
const TEXT: u32 = 3;

/// A name and raw bytes, both case-sensitive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Attribute {
    /// At most 128 bytes, not empty.
    pub name: String,
    /// The message's `value` or `text`; of both, the later one, as in a `oneof`.
    pub value: Bytes,
}

impl Message for Attribute {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        encoding::string::encode(NAME, &self.name, buffer);
        encoding::bytes::encode(VALUE, &self.value, buffer);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            NAME => encoding::string::merge(wire_type, &mut self.name, buffer, context),
            VALUE | TEXT => encoding::bytes::merge(wire_type, &mut self.value, buffer, context),
            _ => encoding::skip_field(wire_type, tag, buffer, context),
        }
    }

    fn encoded_len(&self) -> usize {
        encoding::string::encoded_len(NAME, &self.name) + encoding::bytes::encoded_len(VALUE, &self.value)
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_are_the_same_value() {
        let (bytes, text) = (b"\x0a\x04plan\x12\x04free", b"\x0a\x04plan\x1a\x04free");
        let expected = Attribute { name: "plan".into(), value: "free".into() };
        assert_eq!(Attribute::decode(&text[..]).as_ref(), Ok(&expected));
        assert_eq!(Attribute::decode(&bytes[..]).as_ref(), Ok(&expected));
        assert_eq!((expected.encode_to_vec(), expected.encoded_len()), (bytes.to_vec(), bytes.len()));
    }
}
