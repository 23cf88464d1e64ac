//! Finds keys and certificates in PEM files.
//!
//! Accepts files with other text and blocks around them, with any line endings and with a byte order mark. Errors say
//! how to repair a file; the caller adds its name.

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

/// One block of a file, from `-----BEGIN` to `-----END`.
pub struct Block {
    /// The type, like `RSA PRIVATE KEY`.
    pub label: String,
    /// The decoded content, or the error.
    pub der: Result<Vec<u8>, String>,
    /// Whether it is encrypted with a passphrase.
    pub is_encrypted: bool,
}

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Returns all blocks of a file, in order.
pub fn blocks(bytes: &[u8]) -> Vec<Block> {
    let text = text(bytes);
    let is_blank = |c: char| c.is_whitespace() || c == '\u{feff}';
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_matches(is_blank)).peekable();
    let mut blocks = Vec::new();
    while let Some(line) = lines.next() {
        let label = line.strip_prefix("-----BEGIN ").and_then(|rest| rest.strip_suffix("-----"));
        let Some(label) = label else { continue };
        let mut is_encrypted = label.starts_with("ENCRYPTED ");
        let mut encoded = String::new();
        while let Some(line) = lines.next_if(|line| !line.starts_with("-----")) {
            // A line with a colon is a header, like `Proc-Type: 4,ENCRYPTED`.
            if line.contains(':') {
                is_encrypted |= line.starts_with("Proc-Type:") && line.ends_with("ENCRYPTED");
            } else {
                encoded.extend(line.chars().filter(|c| !c.is_whitespace()));
            }
        }
        let end = format!("-----END {label}-----");
        let der = if lines.next_if(|line| *line == end).is_some() {
            let decoded = BASE64.decode(encoded);
            decoded.map_err(|error| format!("the block {label} is damaged: {error}"))
        } else {
            Err(format!("the block {label} has no end: {end} is missing"))
        };
        blocks.push(Block { label: label.to_owned(), der, is_encrypted });
    }
    blocks
}

/// Decodes the text of a file. Some Windows programs write UTF-16.
fn text(bytes: &[u8]) -> String {
    let utf16 = |from_bytes: fn([u8; 2]) -> u16| {
        let units = bytes.chunks_exact(2).map(|pair| from_bytes([pair[0], pair[1]]));
        char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
    };
    match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}

/// Returns the error for a file without `wanted`: it says what the file has instead. `convert` is the OpenSSL command
/// that converts it from DER.
fn missing(wanted: &str, convert: &str, bytes: &[u8], blocks: &[Block]) -> String {
    /// The type of the content of a PKCS#12 file, near its start.
    const PKCS7_DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
    let start = &bytes[..bytes.len().min(64)];
    if !blocks.is_empty() {
        let labels: Vec<&str> = blocks.iter().map(|block| &*block.label).collect();
        format!("there is no {wanted} in it; it has: {}", labels.join(", "))
    } else if bytes.is_empty() {
        format!("there is no {wanted} in it: it is empty")
    } else if start[0] == 0x30 && start.windows(PKCS7_DATA.len()).any(|part| part == PKCS7_DATA) {
        "it is PKCS#12, not PEM; convert it: openssl pkcs12 -nodes -in FILE -out NEW".to_owned()
    } else if start[0] == 0x30 {
        format!("it is DER, not PEM; convert it: {convert} -inform DER -in FILE -out NEW")
    } else {
        format!("there is no {wanted} in it: no line -----BEGIN …-----")
    }
}

/// Returns all certificates of a file. Fails if there is none.
pub fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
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

/// Returns the first private key of a file. It may be PKCS#8, PKCS#1 or SEC1, regardless of its label.
pub fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let blocks = blocks(bytes);
    let mut keys = blocks.iter().filter(|block| block.label.ends_with("PRIVATE KEY"));
    let Some(key) = keys.next() else {
        return Err(missing("private key", "openssl pkey", bytes, &blocks));
    };
    if key.is_encrypted {
        return Err(
            "the key is encrypted with a passphrase, which a server cannot enter; remove it: openssl pkey -in FILE -out NEW"
                .to_owned(),
        );
    }
    let unknown = |_| format!("the block {} is not a key in PKCS#8, PKCS#1 or SEC1", key.label);
    PrivateKeyDer::try_from(key.der.clone()?).map_err(unknown)
}

/// Returns the certificate revocation lists of a file: any number in PEM, or one in DER, as in etcd.
pub fn revocation_lists(
    bytes: Vec<u8>,
) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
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
        return Err(missing("list of revoked certificates", "openssl crl", &bytes, &blocks));
    }
    Ok(lists)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A block with arbitrary bytes. This module does not parse certificates.
    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nMAMCAQE=\n-----END CERTIFICATE-----\n";

    #[test]
    fn certificates_are_found_in_any_encoding_and_surroundings() {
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
            ("text around", format!("Bag Attributes\n  a: b\n{CERTIFICATE}end").into_bytes()),
            ("indented", CERTIFICATE.replace('\n', " \n    ").into_bytes()),
            ("an encrypted key first", format!("{key}{CERTIFICATE}").into_bytes()),
            ("another block, damaged", format!("{broken}{CERTIFICATE}").into_bytes()),
            ("no padding", CERTIFICATE.replace('=', "").into_bytes()),
            ("headers", CERTIFICATE.replace("MAM", "Comment: mine\n\nMAM").into_bytes()),
            ("not UTF-8 around", [b"\xe9\n", CERTIFICATE.as_bytes()].concat()),
        ] {
            let certificates =
                certificates(&file).unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(certificates, [CertificateDer::from(vec![0x30, 3, 2, 1, 1])], "{what}");
        }
    }

    #[test]
    fn errors_say_what_is_wrong_with_a_file() {
        let certificate = |file: &str| certificates(file.as_bytes()).unwrap_err();
        let key = |file: &str| private_key(file.as_bytes()).unwrap_err();
        let labelled =
            |label: &str| CERTIFICATE.replace("CERTIFICATE", label).replace("MAMCAQE=", "MAMCAQE");
        let der = |file: &[u8]| private_key(file).unwrap_err();
        for (error, expected) in [
            (certificate(""), "it is empty"),
            (certificate("garbage"), "no line -----BEGIN"),
            (certificate(&labelled("PUBLIC KEY")), "it has: PUBLIC KEY"),
            (certificate(&CERTIFICATE.replace("MAM", "MA!")), "is damaged"),
            (certificate(&CERTIFICATE[..40]), "has no end"),
            (key(CERTIFICATE), "there is no private key in it; it has: CERTIFICATE"),
            (key(&labelled("PRIVATE KEY").replace("AQE", "AQI")), "is not a key in PKCS#8"),
            (key(&labelled("ENCRYPTED PRIVATE KEY")), "is encrypted with a passphrase"),
            (
                key(&labelled("RSA PRIVATE KEY").replace("MAM", "Proc-Type: 4,ENCRYPTED\n\nMAM")),
                "openssl pkey -in FILE",
            ),
            (der(b"\x30\x03\x02\x01\x01"), "it is DER, not PEM; convert it: openssl pkey"),
            (
                der(b"\x30\x82\x01\x01\x02\x01\x03\x30\x0b\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01"),
                "it is PKCS#12",
            ),
        ] {
            assert!(error.contains(expected) && !error.contains('\n'), "{expected}: {error}");
        }
    }
}
