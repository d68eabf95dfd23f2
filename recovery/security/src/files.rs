//! Reads files that belong together, and splits text files into entries.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use encoding_rs::UTF_8;

use crate::SecurityError;

/// A system's whole CA bundle has about 200 KiB.
const FILE_BYTES_MAX: usize = 4 << 20;
pub(crate) const BYTE_ORDER_MARK: char = '\u{feff}';

/// The content of some files. It may be secret, so there is no `Debug`.
#[derive(PartialEq, Eq)]
pub struct Files(Vec<(PathBuf, Vec<u8>)>);

impl Files {
    /// Reads each path once, so that a certificate and its key can come from one pipe.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self, SecurityError> {
        let mut files: Vec<(PathBuf, Vec<u8>)> = Vec::new();
        for path in paths {
            if files.iter().all(|(known, _)| known != path) {
                files.push((path.clone(), read(path)?));
            }
        }
        Ok(Self(files))
    }

    /// Returns the current content of the files. That of `pipes` is kept, because they can be read only once.
    pub(crate) fn read_again(&self, pipes: &[PathBuf]) -> Result<Self, SecurityError> {
        let current = |(path, old): &(PathBuf, Vec<u8>)| {
            Ok((path.clone(), if pipes.contains(path) { old.clone() } else { read(path)? }))
        };
        self.0.iter().map(current).collect::<Result<_, _>>().map(Self)
    }

    /// Returns the content of `path`.
    ///
    /// # Panics
    /// If `path` is not one of the files.
    pub fn bytes(&self, path: &Path) -> &[u8] {
        &self.0.iter().find(|(known, _)| known == path).expect("every path was read").1
    }

    /// Returns the text of `path`, with a replacement character for whatever is not in its encoding.
    pub(crate) fn lossy_text(&self, path: &Path) -> Cow<'_, str> {
        UTF_8.decode(self.bytes(path)).0
    }

    /// Parses the text of `path`.
    ///
    /// # Errors
    /// If it is neither UTF-8 nor UTF-16 with a byte order mark, or `parse` returns a problem.
    pub fn parse<T>(&self, path: &Path, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, SecurityError> {
        let text =
            decode(self.bytes(path)).ok_or_else(|| "not text in one known encoding; save it as UTF-8".to_owned());
        text.and_then(|text| parse(&text)).map_err(|problem| SecurityError::invalid(path, problem))
    }
}

fn decode(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    // Two mistakes decode without an error. UTF-8 that was appended to UTF-16 becomes a run of other characters, which
    // could end a password. UTF-16 without a byte order mark becomes text with NULs.
    let is_ascii = |run: &[u8]| run.iter().all(|byte| (b' '..=b'~').contains(byte));
    let is_mixed = encoding != UTF_8 && bytes.windows(12).step_by(2).any(is_ascii);
    if is_malformed || is_mixed || text.contains('\0') {
        return None;
    }
    Some(text)
}

/// Reads a file of credentials or certificates.
///
/// # Errors
/// If it is unreadable, or larger than 4 MiB.
pub fn read(path: &Path) -> Result<Vec<u8>, SecurityError> {
    let mut bytes = Vec::new();
    let read: io::Result<usize> =
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    match read {
        Ok(count) if count > FILE_BYTES_MAX => {
            Err(SecurityError::invalid(path, "larger than the limit of 4 MiB; check the path"))
        }
        Ok(_) => Ok(bytes),
        Err(cause) => Err(SecurityError::Read { path: shown(path), cause }),
    }
}

/// Hides a path that may be a key, password or token, given in place of its file.
fn shown(path: &Path) -> PathBuf {
    let text = path.to_string_lossy();
    let is_path = path.is_absolute() || text.starts_with("./") || path.extension().is_some();
    if path.exists() || (is_path && !text.contains([':', '\n', ' '])) {
        path.to_owned()
    } else {
        "*** (hidden, as it may be a secret instead of a file name)".into()
    }
}

/// Returns the line number, the first word and the rest of each line that is not empty or a `#` comment.
pub fn entries(text: &str) -> impl Iterator<Item = (usize, &str, &str)> {
    let lines = (1..).zip(text.split(if text.contains('\n') { '\n' } else { '\r' }));
    // A byte order mark starts a file that was appended, perhaps to a line without an end.
    let lines =
        lines.flat_map(|(number, line)| line.split(['\r', BYTE_ORDER_MARK]).map(move |line| (number, line.trim())));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| {
        let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        (number, word, rest.trim_start())
    })
}
