//! ES512 signatures for JWTs: ECDSA on P-521 with SHA-512 (RFC 7518 §3.4). The `jsonwebtoken` crate
//! lacks this algorithm, so this module uses aws-lc directly, the same library that TLS uses.

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{
        ECDSA_P521_SHA512_FIXED, ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, ParsedPublicKey,
    },
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// An ES512 public key and, optionally, its private key.
pub struct Es512 {
    sign: Option<EcdsaKeyPair>,
    verify: ParsedPublicKey,
}

/// A JWT header.
#[derive(Serialize, Deserialize)]
struct Header<'a> {
    alg: &'a str,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    typ: Option<&'a str>,
}

const ALG: &str = "ES512";

impl Es512 {
    /// Loads a public key (an encoded curve point) and an optional private key in PKCS#8 or SEC1
    /// format. Returns `None` unless they are P-521 keys.
    pub fn new(public: &[u8], private: Option<&[u8]>) -> Option<Es512> {
        let signing = &ECDSA_P521_SHA512_FIXED_SIGNING;
        let sign = match private {
            Some(key) => Some(EcdsaKeyPair::from_private_key_der(signing, key).ok()?),
            None => None,
        };
        let verify = ParsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, public).ok()?;
        Some(Es512 { sign, verify })
    }

    /// Returns whether a private key is available for signing.
    pub fn can_sign(&self) -> bool {
        self.sign.is_some()
    }

    /// Returns a signed token with these claims, or `None` without a private key.
    pub fn sign(&self, claims: &impl Serialize) -> Option<String> {
        let key = self.sign.as_ref()?;
        let header = serde_json::to_vec(&Header { alg: ALG, typ: Some("JWT") }).ok()?;
        let claims = serde_json::to_vec(claims).ok()?;
        let mut token = URL_SAFE_NO_PAD.encode(header);
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(claims, &mut token);
        let signature = key.sign(&SystemRandom::new(), token.as_bytes()).ok()?;
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Some(token)
    }

    /// Returns a token's claims if its signature is valid. The caller must check the expiry.
    pub fn verify<T: DeserializeOwned>(&self, token: &str) -> Option<T> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header = URL_SAFE_NO_PAD.decode(header).ok()?;
        if serde_json::from_slice::<Header<'_>>(&header).ok()?.alg != ALG {
            return None;
        }
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        self.verify.verify_sig(signed.as_bytes(), &signature).ok()?;
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key and signature from RFC 7515 §A.4, which signs the text "Payload".
    const X: &str =
        "AekpBQ8ST8a8VcfVOTNl353vSrDCLLJXmPk06wTjxrrjcBpXp5EOnYG_NjFZ6OvLFV1jSfS9tsz4qUxcWceqwQGk";
    const Y: &str =
        "ADSmRA43Z1DSNx_RvcLI87cdL07l6jQyyBXMoxVg_l2Th-x3S1WDhjDly79ajL4Kkd0AZMaZmh9ubmf63e3kyMj2";
    const SIGNED: &str = "eyJhbGciOiJFUzUxMiJ9.UGF5bG9hZA";
    const SIGNATURE: &str = "AdwMgeerwtHoh-l192l60hp9wAHZFVJbLfD_UxMi70cwnZOYaRI1bKPWROc-mZZq\
        wqT2SI-KGDKB34XO0aw_7XdtAG8GaSwFKdCAPZgoXD2YBJZCPEX3xKpRwcdOO8Kp\
        EHwJjyqOgzDO7iKvU8vcnwNrmxYbSW9ERBXukOXolLzeO_Jn";

    #[test]
    fn the_rfc_example_verifies() {
        let coordinate = |text| URL_SAFE_NO_PAD.decode(text).unwrap();
        let point = [vec![4], coordinate(X), coordinate(Y)].concat();
        let keys = Es512::new(&point, None).unwrap();
        let signature = URL_SAFE_NO_PAD.decode(SIGNATURE).unwrap();
        assert!(keys.verify.verify_sig(SIGNED.as_bytes(), &signature).is_ok());
        assert!(keys.verify.verify_sig(b"another text", &signature).is_err());
        assert!(keys.sign(&"with no key").is_none());
    }

    #[test]
    fn forged_tokens_are_rejected() {
        use aws_lc_rs::signature::KeyPair as _;

        let signing = &ECDSA_P521_SHA512_FIXED_SIGNING;
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(signing, &SystemRandom::new()).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(signing, pkcs8.as_ref()).unwrap();
        let public = pair.public_key().as_ref();
        let keys = Es512::new(public, Some(pkcs8.as_ref())).unwrap();

        let token = keys.sign(&"root").unwrap();
        assert_eq!(keys.verify::<String>(&token).as_deref(), Some("root"));

        let (signed, signature) = token.rsplit_once('.').unwrap();
        let (header, claims) = signed.split_once('.').unwrap();
        let encode = |text: &str| URL_SAFE_NO_PAD.encode(text);
        for forged in [
            String::new(),
            ".".to_owned(),
            "..".to_owned(),
            signed.to_owned(),
            format!("{signed}."),
            format!("{header}.{}.{signature}", encode("\"eve\"")),
            format!("{}.{claims}.{signature}", encode(r#"{"alg":"none"}"#)),
            format!("{}.{claims}.", encode(r#"{"alg":"none"}"#)),
            format!("{signed}.{}", &signature[..signature.len() - 4]),
            format!("{signed}.{}", URL_SAFE_NO_PAD.encode([0; 132])),
            format!("{token}.{signature}"),
        ] {
            assert_eq!(keys.verify::<String>(&forged), None, "{forged}");
        }

        assert!(Es512::new(b"no key", None).is_none());
        assert!(Es512::new(&[4; 133], None).is_none(), "not a point on the curve");
        assert!(Es512::new(public, Some(b"no key")).is_none());
    }
}
