//! Reads certificates and keys from PEM files, as editors and `cat` leave them.
//!
//! Invariant: each certificate or key in a file is read or reported. The parser of `rustls` skips what it does not know.

use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tracing::warn;

use crate::text;

const BEGIN: &str = "-----BEGIN ";
/// Remains of a block whose first line is missing or damaged.
const REMAINS: [&str; 3] = ["--BEG", "--END", "END CERTIFICATE"];
const KINDS: &str = "P-256, P-384, Ed25519, RSA with 2048 to 4096 bits";
const NEW_KEY: &str = "create a key with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256`, and a \
                       certificate for it";

/// A label, and the text between the lines with that label.
struct Block {
    label: String,
    body: String,
}

impl Block {
    fn decode<T: PemObject>(&self) -> Result<T, String> {
        let Self { label, body } = self;
        let body: String = body.split_whitespace().collect();
        let pem = format!("{BEGIN}{label}-----\n{body}\n-----END {label}-----\n");
        T::from_pem_slice(pem.as_bytes())
            .map_err(|_| format!("found a damaged {label}: copy the file again"))
    }
}

pub(super) fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    certificates(file).map_err(|found| format!("expected certificates, {found}"))
}

pub(super) fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    key(file).map_err(|found| format!("expected a private key, {found}"))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let mut read = Vec::new();
    for block in blocks(file, "x509", "-nokeys")? {
        match block.label.as_str() {
            "CERTIFICATE" => read.push(block.decode()?),
            // The settings in a trusted certificate may also forbid its use.
            label @ ("TRUSTED CERTIFICATE" | "X509 CERTIFICATE") => {
                return Err(convert(label, "x509"));
            }
            "PKCS7" => return Err(convert("PKCS#7", "pkcs7 -print_certs")),
            // One file may hold both the certificate and its key.
            label if label.ends_with("PRIVATE KEY") || label.ends_with("PARAMETERS") => {}
            label => warn!(file = %file.display(), "the {label} in the file is not used"),
        }
    }
    if read.is_empty() {
        return Err("found none".to_string());
    }
    Ok(read)
}

fn key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let mut keys = blocks(file, "pkey", "-nocerts -nodes")?;
    keys.retain(|block| block.label.ends_with("PRIVATE KEY"));
    let count = keys.len();
    let block = match &keys[..] {
        [] => return Err("found none in the format PEM".to_string()),
        [block] => block,
        [..] => return Err(format!("found {count}: keep that of the certificate")),
    };
    if block.label.starts_with("ENCRYPTED") || block.body.contains(",ENCRYPTED") {
        return Err(convert("an encrypted one, with a passphrase", "pkey"));
    }
    let key: PrivateKeyDer<'_> = match block.label.as_str() {
        "PRIVATE KEY" | "EC PRIVATE KEY" | "RSA PRIVATE KEY" => block.decode()?,
        "OPENSSH PRIVATE KEY" => return Err(format!("found one for OpenSSH: {NEW_KEY}")),
        label => return Err(format!("found an unsupported {label}: {NEW_KEY}")),
    };
    let loaded = super::provider()
        .key_provider
        .load_private_key(key.clone_key());
    let found = "found a damaged one, or an unsupported curve or size";
    loaded.map_err(|_| format!("{found} (supported: {KINDS}): {NEW_KEY}"))?;
    Ok(key)
}

fn convert(found: &str, command: &str) -> String {
    format!("found {found}: convert it with `openssl {command} -in FILE -out NEW`")
}

/// Splits a file into blocks. `command` and `pkcs12_flags` tell `openssl` what to take from a binary file.
fn blocks(file: &Path, command: &str, pkcs12_flags: &str) -> Result<Vec<Block>, String> {
    let bytes = text::read(file).map_err(|error| format!("but cannot read the file: {error}"))?;
    // DER has a version number or a part of a name near its start. Only PKCS#12 begins with version 3.
    let is_der = |part: &[u8]| matches!(part, [2, 1, 0..=3] | [6, 3, 0x55]);
    if bytes.windows(3).take(5).any(|part| part == [2, 1, 3]) {
        return Err(convert("PKCS#12", &format!("pkcs12 {pkcs12_flags}")));
    } else if bytes.windows(3).any(is_der) {
        let command = format!("{command} -inform DER");
        return Err(convert("the binary format DER", &command));
    }
    // PEM is ASCII. Without other bytes, any mix of UTF-8, UTF-16 and byte-order marks is the same text.
    let ascii = bytes.into_iter().filter(|byte| (1..0x80).contains(byte));
    let text: String = ascii.map(char::from).collect();
    let lines = text.split(['\r', '\n']).map(str::trim);
    let lines: Vec<&str> = lines.filter(|line| !line.starts_with('#')).collect();
    let text = lines.join("\n");
    let mut blocks = Vec::new();
    let mut rest = text.as_str();
    while let Some((block, after)) = first_block(rest) {
        blocks.push(block);
        rest = after.trim_start();
    }
    if has_remains(rest) {
        let number = blocks.len() + 1;
        return Err(format!(
            "found that block {number} is cut off, or has a damaged BEGIN or END line: copy the file again"
        ));
    }
    Ok(blocks)
}

/// Returns the first block and the text after it, unless there is none or it is incomplete.
fn first_block(text: &str) -> Option<(Block, &str)> {
    let (before, rest) = text.split_once(BEGIN)?;
    let (label, rest) = rest.split_once("-----")?;
    let (body, rest) = rest.split_once(&format!("-----END {label}-----"))?;
    let begins_line = before.is_empty() || before.ends_with('\n');
    let is_whole = begins_line && !has_remains(before) && !has_remains(body);
    let label = label.to_string();
    let body = body.to_string();
    (is_whole && !label.contains('\n')).then_some((Block { label, body }, rest))
}

fn has_remains(text: &str) -> bool {
    REMAINS.iter().any(|part| text.contains(part))
}
