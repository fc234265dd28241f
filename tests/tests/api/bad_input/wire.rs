//! Handwritten protobuf, for fields that no generated type can represent.

/// Fields, written one after another.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wire(Vec<u8>);

impl Wire {
    /// Creates an empty message.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Appends a varint field.
    pub(crate) fn number(mut self, field: u64, value: u64) -> Self {
        varint(&mut self.0, field << 3);
        varint(&mut self.0, value);
        self
    }

    /// Appends a length-delimited field: bytes, a string or a message.
    pub(crate) fn bytes(mut self, field: u64, bytes: &[u8]) -> Self {
        varint(&mut self.0, field << 3 | 2);
        varint(&mut self.0, u64::try_from(bytes.len()).expect("the length fits in u64"));
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends raw bytes.
    pub(crate) fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Returns the encoded bytes.
    pub(crate) fn done(self) -> Vec<u8> {
        self.0
    }
}

/// Encodes a base-128 varint, least significant group first.
fn varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(u8::try_from(value & 0x7F).expect("seven bits fit in u8") | 0x80);
        value >>= 7;
    }
    out.push(u8::try_from(value).expect("seven bits fit in u8"));
}
