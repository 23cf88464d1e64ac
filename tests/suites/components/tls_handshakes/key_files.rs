//! Keys and certificates in every format that OpenSSL writes, and the errors for unusable ones.

use std::{fs, path::Path};

use callboard::tls::{TlsConfig, client_config, server_config};

use super::{PROTOCOLS, dir, handshake, write};

/// Reads an OpenSSL-generated file from `tests/golden/keys`.
pub fn openssl(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/keys").join(name))
        .unwrap()
}

#[tokio::test]
async fn every_key_format_is_accepted() {
    let dir = dir();
    let with = |certificate: &str, key: &str| TlsConfig {
        cert_file: write(dir.path(), "cert-file", certificate),
        key_file: write(dir.path(), "key-file", key),
        ..TlsConfig::default()
    };
    for (certificate, key) in [
        ("rsa", "rsa.pkcs1"),
        ("rsa", "rsa.pkcs8"),
        ("prime256v1", "prime256v1.sec1"),
        ("prime256v1", "prime256v1.pkcs8"),
        ("secp384r1", "secp384r1.sec1"),
        ("secp384r1", "secp384r1.pkcs8"),
        ("secp521r1", "secp521r1.sec1"),
        ("ed25519", "ed25519.pkcs8"),
    ] {
        let (certificate, key_text) =
            (openssl(&format!("{certificate}.crt")), openssl(&format!("{key}.pem")));
        let both = format!("{key_text}{certificate}");
        let with_byte_order_mark = format!("\u{feff}{}", key_text.trim_end());
        let ca_file = write(dir.path(), "trusted-ca-file", &certificate);
        let client = TlsConfig { ca_file, ..TlsConfig::default() };
        for (format, server) in [
            ("separate files", with(&certificate, &key_text)),
            ("combined file", with(&both, &both)),
            ("CRLF", with(&both.replace('\n', "\r\n"), &key_text.replace('\n', "\r\n"))),
            ("byte order mark", with(&certificate, &with_byte_order_mark)),
        ] {
            let result = handshake(&server, &client, "localhost").await;
            assert_eq!(result.as_deref(), Ok("h2"), "{key}, {format}");
        }
    }
    let (rsa, ec) = (openssl("rsa.crt"), openssl("prime256v1.crt"));
    let passphrase = "key-file: the key is encrypted with a passphrase";
    for (certificate, key, expected) in [
        (&rsa, openssl("rsa.encrypted.pem"), passphrase),
        (&rsa, openssl("rsa.encrypted-old.pem"), passphrase),
        (&rsa, openssl("ed25519.pkcs8.pem"), "key-file: the key does not match the certificate"),
        (&rsa, rsa.clone(), "key-file: no private key found; the file contains: CERTIFICATE"),
        (
            &openssl("rsa.pkcs8.pem"),
            rsa.clone(),
            "cert-file: no certificate found; the file contains",
        ),
        (
            &format!("{ec}{rsa}"),
            openssl("rsa.pkcs8.pem"),
            "cert-file: the certificate that matches the key must come first",
        ),
    ] {
        let settings = with(certificate, &key);
        let server_error = server_config(&settings, PROTOCOLS).map(|_| ()).unwrap_err().to_string();
        let client_error = client_config(&settings, PROTOCOLS).map(|_| ()).unwrap_err().to_string();
        for message in [server_error, client_error] {
            let (before, reason) = message.split_once("\": ").unwrap();
            let setting = before.split(':').next().unwrap();
            assert!(format!("{setting}: {reason}").starts_with(expected), "{expected}: {message}");
        }
    }
}
