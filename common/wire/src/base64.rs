//! Base64 for binary values in JSON: the standard alphabet with padding (RFC 4648 section 4).

use ::base64::Engine as _;
use ::base64::engine::general_purpose::STANDARD;

/// Returns the length of the base64 encoding of `bytes` bytes.
pub const fn encoded_len(bytes: usize) -> usize {
    bytes.div_ceil(3) * 4
}

/// Encodes `bytes` as base64 and appends the result to `text`.
pub fn append(bytes: &[u8], text: &mut Vec<u8>) {
    let start = text.len();
    text.resize(start + encoded_len(bytes.len()), 0);
    STANDARD.encode_slice(bytes, &mut text[start..]).expect("the buffer has the encoded length");
}

/// Encodes `bytes` as base64.
pub fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes base64. Returns `None` unless `text` is canonical: padded, without whitespace, and with all unused
/// bits zero.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vectors() {
        // The base64 test vectors of RFC 4648 section 10.
        for (bytes, text) in [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
            ("foobar", "Zm9vYmFy"),
        ] {
            assert_eq!(encode(bytes.as_bytes()), text);
            assert_eq!(decode(text).as_deref(), Some(bytes.as_bytes()));
            let mut appended = b"x".to_vec();
            append(bytes.as_bytes(), &mut appended);
            assert_eq!(appended, format!("x{text}").as_bytes());
        }
        assert_eq!(encode(&[0xFB, 0xFF, 0xFE]), "+//+");
    }

    #[test]
    fn only_canonical_text_is_accepted() {
        for text in
            ["Zg", "Zg=", "Zh==", "Zm9=", "Z===", "====", "Zg==Zg==", "Zm9v====", "Zm9v\n", " Zm8", "-__-"]
        {
            assert_eq!(decode(text), None, "{text:?}");
        }
    }
}
