//! Reads files with tokens, which people write by hand.

use std::io;
use std::path::Path;

/// Reads UTF-8, or UTF-16 that begins with a byte order mark, which Windows PowerShell writes by default. The mark
/// stays in the text.
///
/// # Errors
/// The file cannot be read, or has another encoding.
pub fn read_text_file(path: impl AsRef<Path>) -> io::Result<String> {
    decode_text(std::fs::read(path)?)
}

/// Decodes the content of a file, as [`read_text_file`] does.
///
/// # Errors
/// The bytes have another encoding.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    let text = match bytes.as_chunks() {
        (units @ [[0xff, 0xfe], ..], []) => decode_utf16(units, u16::from_le_bytes),
        (units @ [[0xfe, 0xff], ..], []) => decode_utf16(units, u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    };
    let why = "it is neither UTF-8 nor UTF-16 with a byte order mark";
    text.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, why))
}

fn decode_utf16(units: &[[u8; 2]], to_unit: fn([u8; 2]) -> u16) -> Option<String> {
    char::decode_utf16(units.iter().copied().map(to_unit))
        .map(Result::ok)
        .collect()
}
