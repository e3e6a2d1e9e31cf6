//! Decoding of text files in UTF-8 and UTF-16.

/// The Unicode byte order mark (BOM), which some editors write at the start of a file to indicate its
/// encoding.
pub const BYTE_ORDER_MARK: char = '\u{FEFF}';

/// Decodes UTF-8, or UTF-16 with a byte order mark, as some Windows editors write it. Returns `None` if the
/// bytes are neither.
pub fn decoded(bytes: Vec<u8>) -> Option<String> {
    let unit = match bytes.get(..2) {
        Some([0xFF, 0xFE]) => u16::from_le_bytes,
        Some([0xFE, 0xFF]) => u16::from_be_bytes,
        _ => return String::from_utf8(bytes).ok(),
    };

    let (units, odd_byte) = bytes[2..].as_chunks();
    let units: Vec<u16> = units.iter().copied().map(unit).collect();
    String::from_utf16(&units).ok().filter(|_| odd_byte.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings() {
        let utf16 = |mark: char, bytes_of: fn(u16) -> [u8; 2]| -> Vec<u8> {
            format!("{mark}é😀").encode_utf16().flat_map(bytes_of).collect()
        };
        for bytes in
            ["é😀".into(), utf16(BYTE_ORDER_MARK, u16::to_le_bytes), utf16(BYTE_ORDER_MARK, u16::to_be_bytes)]
        {
            assert_eq!(decoded(bytes).as_deref(), Some("é😀"));
        }
        for bytes in [&[0xFF][..], &[0xFF, 0xFE, 0x41], &[0xFF, 0xFE, 0x00, 0xD8], &[0x89, 0x50, 0x4E, 0x47]]
        {
            assert_eq!(decoded(bytes.into()), None, "{bytes:?}");
        }
    }
}
