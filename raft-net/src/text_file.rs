//! Reads the small text files that people write: settings, tokens, secrets, certificates and keys.
//!
//! Invariants:
//! - Malformed text is an error. It is never replaced, because that could change a secret.
//! - No error quotes the text or the path, because either can be a secret.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

/// The maximum size of a file, in bytes.
pub(crate) const MAX_FILE_LEN: u64 = 1 << 20;

/// Reads and [decodes](decode) a file or a pipe.
///
/// # Errors
/// The file cannot be read, is larger than 1 MiB, or is not text.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&read_bytes(path)?).map(Cow::into_owned)
}

/// Reads a file or a pipe, for a caller that [decodes](decode) it later.
///
/// # Errors
/// The file cannot be read, or is larger than 1 MiB ([`ErrorKind::FileTooLarge`]).
pub fn read_bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(MAX_FILE_LEN + 1)
        .read_to_end(&mut bytes)?;

    if bytes.len() as u64 > MAX_FILE_LEN {
        let why = "it is larger than 1 MiB, so it is probably the wrong file";
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or UTF-16 that begins with a byte order mark, which Windows PowerShell writes by default. Removes the
/// mark.
///
/// # Errors
/// The bytes are not such a text. The error names the line.
pub fn decode(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);

    // UTF-16 without a mark is valid UTF-8, with a zero byte beside each letter.
    let is_invalid = |c| c == '\0' || (is_malformed && c == char::REPLACEMENT_CHARACTER);
    let Some(position) = text.find(is_invalid) else {
        return Ok(text);
    };

    let line = 1 + text[..position].matches('\n').count();
    let why = format!("line {line} is not plain text: save the file as UTF-8");
    Err(io::Error::new(ErrorKind::InvalidData, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf_16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn each_byte_order_mark_selects_its_encoding() {
        let text = "höst = '\u{fffd}'\r\n";
        let marked = format!("\u{feff}{text}");

        for bytes in [
            text.into(),
            utf_16(&marked, u16::to_le_bytes),
            utf_16(&marked, u16::to_be_bytes),
            marked.into_bytes(),
        ] {
            assert_eq!(decode(&bytes).unwrap(), text);
        }
    }

    #[test]
    fn the_error_names_the_line_with_another_encoding() {
        let appended = [b"a\n", &utf_16("b\n", u16::to_le_bytes)[..]].concat();
        let half_a_unit = [&utf_16("\u{feff}a\n", u16::to_le_bytes)[..], b"b"].concat();

        for bytes in [b"a\nStra\xdfe\n".to_vec(), appended, half_a_unit] {
            assert_eq!(
                decode(&bytes).unwrap_err().to_string(),
                "line 2 is not plain text: save the file as UTF-8"
            );
        }
    }

    #[test]
    fn a_file_can_have_1_mib() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "x".repeat(1 << 20)).unwrap();
        assert_eq!(read(&file).unwrap().len(), 1 << 20);

        file.as_file().set_len((1 << 20) + 1).unwrap();
        assert_eq!(read(&file).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }

    #[cfg(unix)]
    #[test]
    fn a_pipe_is_read_only_up_to_the_limit() {
        use std::io::Write as _;
        use std::os::fd::AsRawFd as _;

        // Returns the result of reading, and whether all bytes were written.
        let read_pipe = |len: usize| {
            let (reader, mut writer) = io::pipe().unwrap();
            let writing = std::thread::spawn(move || writer.write_all(&vec![b'x'; len]));
            let result = read(format!("/dev/fd/{}", reader.as_raw_fd()));
            drop(reader);

            let result = result.map(|text| text.len()).map_err(|error| error.kind());
            (result, writing.join().unwrap().is_ok())
        };

        assert_eq!(read_pipe(100), (Ok(100), true));
        assert_eq!(read_pipe(8 << 20), (Err(ErrorKind::FileTooLarge), false));
    }
}
