//! Extracts keys and certificates from PEM files.
//!
//! The parser tolerates surrounding text, unrelated blocks, any line endings and a byte order mark.
//! Errors explain how to fix the file; the caller adds the file name.

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use crate::text::{self, BYTE_ORDER_MARK, DecodeError};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// A block's contents are not valid base64.
    #[error("the {label} block is corrupt: {error}")]
    Base64 {
        /// The block's label.
        label: String,
        error: base64::DecodeError,
    },
    /// The block with this label has no `END` line.
    #[error("the {0} block is truncated: -----END {0}----- is missing")]
    Truncated(String),
    /// The file has only other kinds of blocks.
    #[error("no {wanted} found; the file contains: {}", .labels.join(", "))]
    OtherBlocks {
        /// The expected item.
        wanted: &'static str,
        /// The labels of the file's blocks.
        labels: Vec<String>,
    },
    /// The file is empty. The field names the expected item.
    #[error("no {0} found: the file is empty")]
    Empty(&'static str),
    /// The file has no PEM blocks. The field names the expected item.
    #[error("no {0} found: the file has no -----BEGIN line")]
    NoBlocks(&'static str),
    /// The file has no PEM blocks, and cannot be decoded.
    #[error(transparent)]
    NotText(DecodeError),
    /// The file is a PKCS#12 archive.
    #[error(
        "the file is PKCS#12, not PEM; convert it with: openssl pkcs12 -nodes -in FILE -out NEW"
    )]
    Pkcs12,
    /// The file is DER. The field is the OpenSSL command that converts it.
    #[error("the file is DER, not PEM; convert it with: {0} -inform DER -in FILE -out NEW")]
    Der(&'static str),
    /// The private key is encrypted.
    #[error(
        "the key is encrypted with a passphrase, which is not supported; decrypt it with: openssl \
         pkey -in FILE -out NEW"
    )]
    Encrypted,
    /// The block with this label is not in a known key format.
    #[error("the {0} block is not a PKCS#8, PKCS#1 or SEC1 key")]
    UnknownKeyFormat(String),
}

/// A PEM block, from `-----BEGIN` to `-----END`.
pub struct Block {
    /// The block type, such as `RSA PRIVATE KEY`.
    pub label: String,
    /// The decoded contents.
    pub der: Result<Vec<u8>, PemError>,
    /// Whether the block is encrypted with a passphrase.
    pub is_encrypted: bool,
}

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Returns all blocks in a file, in order.
pub fn blocks(bytes: &[u8]) -> Vec<Block> {
    // As in RFC 7468 and etcd, any bytes may surround the blocks.
    let (text, _) = text::decode_lossy(bytes);
    // In a bundle of concatenated files, any block may follow a byte order mark.
    let is_blank = |c: char| c.is_whitespace() || BYTE_ORDER_MARK.contains(c);
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_matches(is_blank)).peekable();
    let mut blocks = Vec::new();
    while let Some(line) = lines.next() {
        let label = line.strip_prefix("-----BEGIN ").and_then(|rest| rest.strip_suffix("-----"));
        let Some(label) = label else { continue };
        let mut is_encrypted = label.starts_with("ENCRYPTED ");
        let mut encoded = String::new();
        while let Some(line) = lines.next_if(|line| !line.starts_with("-----")) {
            // A line with a colon is a header, such as `Proc-Type: 4,ENCRYPTED`.
            if line.contains(':') {
                is_encrypted |= line.starts_with("Proc-Type:") && line.ends_with("ENCRYPTED");
            } else {
                encoded.extend(line.chars().filter(|c| !c.is_whitespace()));
            }
        }
        let end = format!("-----END {label}-----");
        let der = if lines.next_if(|line| *line == end).is_some() {
            let decoded = BASE64.decode(encoded);
            decoded.map_err(|error| PemError::Base64 { label: label.to_owned(), error })
        } else {
            Err(PemError::Truncated(label.to_owned()))
        };
        blocks.push(Block { label: label.to_owned(), der, is_encrypted });
    }
    blocks
}

/// Returns the error for a file that lacks `wanted`, describing what it contains instead. `convert`
/// is the OpenSSL command that converts such an item from DER.
fn missing(
    wanted: &'static str,
    convert: &'static str,
    bytes: &[u8],
    blocks: &[Block],
) -> PemError {
    /// The content type OID that appears near the start of a PKCS#12 file.
    const PKCS7_DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
    let start = &bytes[..bytes.len().min(64)];
    if !blocks.is_empty() {
        let labels = blocks.iter().map(|block| block.label.clone()).collect();
        PemError::OtherBlocks { wanted, labels }
    } else if bytes.is_empty() {
        PemError::Empty(wanted)
    } else if start[0] == 0x30 && start.windows(PKCS7_DATA.len()).any(|part| part == PKCS7_DATA) {
        PemError::Pkcs12
    } else if start[0] == 0x30 {
        PemError::Der(convert)
    } else if let Err(error) = text::decode(bytes) {
        PemError::NotText(error)
    } else {
        PemError::NoBlocks(wanted)
    }
}

/// Returns all certificates in a file. Fails if there are none.
pub fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let blocks = blocks(bytes);
    let certificates: Vec<_> = blocks
        .iter()
        .filter(|block| block.label == "CERTIFICATE")
        .map(|block| block.der.clone().map(CertificateDer::from))
        .collect::<Result<_, _>>()?;
    if certificates.is_empty() {
        return Err(missing("certificate", "openssl x509", bytes, &blocks));
    }
    Ok(certificates)
}

/// Returns the first private key in a file. PKCS#8, PKCS#1 and SEC1 are accepted under any label.
pub fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let blocks = blocks(bytes);
    let mut keys = blocks.iter().filter(|block| block.label.ends_with("PRIVATE KEY"));
    let Some(key) = keys.next() else {
        return Err(missing("private key", "openssl pkey", bytes, &blocks));
    };
    if key.is_encrypted {
        return Err(PemError::Encrypted);
    }
    let unknown = |_| PemError::UnknownKeyFormat(key.label.clone());
    PrivateKeyDer::try_from(key.der.clone()?).map_err(unknown)
}

/// Returns the CRLs in a file: any number in PEM or, as in etcd, a single one in DER.
pub fn revocation_lists(
    bytes: Vec<u8>,
) -> Result<Vec<CertificateRevocationListDer<'static>>, PemError> {
    let blocks = blocks(&bytes);
    if blocks.is_empty() && bytes.first() == Some(&0x30) {
        return Ok(vec![CertificateRevocationListDer::from(bytes)]);
    }
    let lists: Vec<_> = blocks
        .iter()
        .filter(|block| block.label == "X509 CRL")
        .map(|block| block.der.clone().map(CertificateRevocationListDer::from))
        .collect::<Result<_, _>>()?;
    if lists.is_empty() {
        return Err(missing("certificate revocation list", "openssl crl", &bytes, &blocks));
    }
    Ok(lists)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A block with arbitrary bytes. This module does not parse certificates.
    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nMAMCAQE=\n-----END CERTIFICATE-----\n";

    #[test]
    fn certificates_are_found_despite_encoding_and_surrounding_text() {
        let utf16 = |from: fn(u16) -> [u8; 2]| -> Vec<u8> {
            format!("\u{feff}{CERTIFICATE}").encode_utf16().flat_map(from).collect()
        };
        let key = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAA\n-----END RSA PRIVATE KEY-----\n";
        let broken = "-----BEGIN DH PARAMETERS-----\n!\n-----END DH PARAMETERS-----\n";
        for (what, file) in [
            ("normal", CERTIFICATE.as_bytes().to_vec()),
            ("Windows", CERTIFICATE.replace('\n', "\r\n").into_bytes()),
            ("old Mac", CERTIFICATE.replace('\n', "\r").into_bytes()),
            ("byte order mark", format!("\u{feff}{CERTIFICATE}").into_bytes()),
            ("UTF-16, little-endian", utf16(u16::to_le_bytes)),
            ("UTF-16, big-endian", utf16(u16::to_be_bytes)),
            ("no final line ending", CERTIFICATE.trim_end().as_bytes().to_vec()),
            ("surrounding text", format!("Bag Attributes\n  a: b\n{CERTIFICATE}end").into_bytes()),
            ("indented", CERTIFICATE.replace('\n', " \n    ").into_bytes()),
            ("an encrypted key first", format!("{key}{CERTIFICATE}").into_bytes()),
            ("an unrelated corrupt block", format!("{broken}{CERTIFICATE}").into_bytes()),
            ("no padding", CERTIFICATE.replace('=', "").into_bytes()),
            ("headers", CERTIFICATE.replace("MAM", "Comment: mine\n\nMAM").into_bytes()),
            ("invalid UTF-8 before the block", [b"\xe9\n", CERTIFICATE.as_bytes()].concat()),
        ] {
            let certificates =
                certificates(&file).unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(certificates, [CertificateDer::from(vec![0x30, 3, 2, 1, 1])], "{what}");
        }
    }

    #[test]
    fn errors_explain_the_problem() {
        let certificate = |file: &str| certificates(file.as_bytes()).unwrap_err();
        let key = |file: &str| private_key(file.as_bytes()).unwrap_err();
        let labelled =
            |label: &str| CERTIFICATE.replace("CERTIFICATE", label).replace("MAMCAQE=", "MAMCAQE");
        let der = |file: &[u8]| private_key(file).unwrap_err();
        for (error, expected) in [
            (certificate(""), "the file is empty"),
            (certificate("garbage"), "no -----BEGIN line"),
            (certificate(&labelled("PUBLIC KEY")), "the file contains: PUBLIC KEY"),
            (certificate(&CERTIFICATE.replace("MAM", "MA!")), "is corrupt"),
            (certificate(&CERTIFICATE[..40]), "is truncated"),
            (key(CERTIFICATE), "no private key found; the file contains: CERTIFICATE"),
            (key(&labelled("PRIVATE KEY").replace("AQE", "AQI")), "is not a PKCS#8"),
            (key(&labelled("ENCRYPTED PRIVATE KEY")), "is encrypted with a passphrase"),
            (
                key(&labelled("RSA PRIVATE KEY").replace("MAM", "Proc-Type: 4,ENCRYPTED\n\nMAM")),
                "openssl pkey -in FILE",
            ),
            (der(b"-\0-\0-\0-\0-\0B\0"), "save the file as UTF-8"),
            (der(b"\x30\x03\x02\x01\x01"), "is DER, not PEM; convert it with: openssl pkey"),
            (
                der(b"\x30\x82\x01\x01\x02\x01\x03\x30\x0b\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01"),
                "is PKCS#12",
            ),
        ] {
            let error = error.to_string();
            assert!(error.contains(expected) && !error.contains('\n'), "{expected}: {error}");
        }
    }
}
