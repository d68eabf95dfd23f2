//! Splits a PEM file into blocks.
//!
//! This module finds a block wherever it starts, and refuses a file that has the remains of one. The parsers of `rustls`
//! and `pem` silently lose a CA in such files, as the test `pem_libraries_lose_a_ca_silently` shows. No error quotes the
//! file.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
const LABEL_BYTES_MAX: usize = 40;
/// The start of an X.500 attribute's OID, which the names in every binary certificate have.
const DER_NAME: &str = "\x06\x03\x55";

/// One block. It may be a key, so there is no `Debug`.
pub(crate) struct Block {
    pub(crate) line: usize,
    pub(crate) label: String,
    body: String,
}

impl Block {
    pub(crate) fn is_encrypted(&self) -> bool {
        self.label.starts_with("ENCRYPTED") || self.body.contains("Proc-Type:")
    }

    pub(crate) fn decode(&self) -> Result<Vec<u8>, String> {
        let text: String = self.body.split_whitespace().collect();
        STANDARD_NO_PAD
            .decode(text.trim_end_matches('='))
            .map_err(|_| format!("line {}: the {} is not valid Base64; copy the file again", self.line, self.label))
    }
}

/// Returns all blocks, except those in lines that start with `#`.
pub(crate) fn blocks(bytes: &[u8]) -> Result<Vec<Block>, String> {
    let text = ascii_without_comments(bytes);
    let mut blocks = Vec::new();
    let mut line = 1;
    let mut rest = text.as_str();
    loop {
        let (outside, inside) = rest.split_at(rest.find(BEGIN).unwrap_or(rest.len()));
        for (line, text) in (line..).zip(outside.lines()) {
            check_outside(line, text)?;
        }
        line += outside.matches('\n').count();
        let Some(inside) = inside.strip_prefix(BEGIN) else { return Ok(blocks) };
        let Some((label, body, after)) = split_block(inside) else {
            return Err(format!(
                "line {line}: malformed PEM: BEGIN has no matching END; check that the file is complete"
            ));
        };
        blocks.push(Block { line, label: label.to_owned(), body: body.to_owned() });
        line += body.matches('\n').count();
        rest = after;
    }
}

/// PEM is ASCII. Dropping all other bytes reads UTF-8, UTF-16 and byte order marks, also mixed in one file.
fn ascii_without_comments(bytes: &[u8]) -> String {
    let text: String = bytes.iter().filter(|byte| (1..0x80).contains(*byte)).map(|byte| char::from(*byte)).collect();
    let text = text.replace("\r\n", "\n");
    let lines = text.split(['\n', '\r']).map(|line| if line.trim_start().starts_with('#') { "" } else { line });
    lines.collect::<Vec<_>>().join("\n")
}

/// Splits the text after `BEGIN` into the label, the body and what follows the block.
fn split_block(text: &str) -> Option<(&str, &str, &str)> {
    let (label, rest) = text.split_once(DASHES)?;
    let is_label =
        label.len() <= LABEL_BYTES_MAX && label.chars().all(|c| matches!(c, 'A'..='Z' | '0'..='9' | ' ' | '.'));
    if !is_label {
        return None;
    }
    let (body, rest) = rest.split_once(DASHES)?;
    Some((label, body, rest.strip_prefix("END ")?.strip_prefix(label)?.strip_prefix(DASHES)?))
}

/// Text between blocks is allowed, as OpenSSL writes it, unless it looks like a certificate or a key.
fn check_outside(line: usize, text: &str) -> Result<(), String> {
    let mut words =
        text.split(|c: char| !c.is_ascii_alphanumeric() && c != '+' && c != '/').filter(|word| word.len() >= 60);
    let problem = if text.contains(DER_NAME) {
        "binary data instead of PEM; convert it with `openssl x509 -inform der` or `openssl pkcs12 -noenc`"
    } else if words.clone().any(|word| word.starts_with("LS0t")) {
        "PEM that is encoded in Base64 once more; decode it with `base64 -d`"
    } else if words.any(|word| word.starts_with("MI")) || text.contains("-----END") || text.contains("-----BEGIN") {
        "malformed PEM: a block lacks its first line, such as -----BEGIN CERTIFICATE-----; repair or remove the block"
    } else {
        return Ok(());
    };
    Err(format!("line {line}: {problem}"))
}
