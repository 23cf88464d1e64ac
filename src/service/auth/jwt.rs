//! JSON Web Tokens (`--auth-token jwt,…`). The claims match etcd's: `username`, `revision` (the
//! auth revision) and `exp`. Externally issued tokens may also have `nbf`.

use std::{fmt, time::Duration};

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair,
    EcdsaSigningAlgorithm,
};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use rustls::{
    crypto::aws_lc_rs::sign::any_supported_type,
    pki_types::{AlgorithmIdentifier, PrivateKeyDer, alg_id},
    sign::public_key_to_spki,
};
use serde::{Deserialize, Deserializer, Serialize};
use sha2::{Digest as _, Sha256};
use x509_parser::{asn1_rs::Any, prelude::*};

use crate::{
    clock::wall_clock,
    service::auth::es512::Es512,
    tls::pem::{self, PemError},
};

/// Signs and verifies tokens with the configured keys.
pub struct Jwt {
    keys: Keys,
    key_id: String,
    ttl: Duration,
}

enum Keys {
    Es512(Es512),
    Library(Box<LibraryKeys>),
}

/// The keys for an algorithm that the `jsonwebtoken` crate supports.
struct LibraryKeys {
    algorithm: Algorithm,
    sign: Option<EncodingKey>,
    verify: DecodingKey,
    validation: Validation,
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut tuple = f.debug_tuple("Jwt");
        match &self.keys {
            Keys::Es512(_) => tuple.field(&"ES512"),
            Keys::Library(keys) => tuple.field(&keys.algorithm),
        };
        tuple.finish_non_exhaustive()
    }
}

/// The claims of a valid token.
#[derive(Debug, PartialEq, Eq)]
pub struct Claims {
    /// The user's name.
    pub username: String,
    /// The auth revision at which the token was issued.
    pub revision: u64,
}

/// The claims of a new token.
#[derive(Serialize)]
struct NewClaims<'a> {
    username: &'a str,
    revision: u64,
    /// The expiry time, in Unix seconds.
    exp: u64,
}

/// The claims of a received token. External issuers may write fractional numbers.
#[derive(Deserialize)]
pub(super) struct TokenClaims {
    username: String,
    revision: f64,
    #[serde(default, deserialize_with = "seconds")]
    exp: Option<u64>,
    #[serde(default, deserialize_with = "seconds")]
    nbf: Option<u64>,
}

/// Deserializes a time in Unix seconds. As in etcd, 0 means unset. Non-numeric values are an error.
fn seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let seconds = f64::deserialize(from)?;
    Ok((seconds != 0.0).then_some(seconds as u64)) // negative times saturate to 0
}

impl TokenClaims {
    /// Returns the claims if the token is currently valid.
    pub(super) fn valid_now(&self) -> Option<Claims> {
        self.valid_at(wall_clock().0 / 1_000_000_000)
    }

    /// Returns the claims if the token is valid at `now` (Unix seconds).
    fn valid_at(&self, now: u64) -> Option<Claims> {
        let is_valid =
            self.exp.is_none_or(|exp| now < exp) && self.nbf.is_none_or(|nbf| now >= nbf);
        let revision = self.revision as u64;
        is_valid.then(|| Claims { username: self.username.clone(), revision })
    }
}

/// An invalid `--auth-token` option. Each message begins with the option's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The algorithm is not supported.
    #[error(
        "sign-method={0}: expected one of RS256 RS384 RS512 PS256 PS384 PS512 ES256 ES384 ES512 \
         HS256 HS384 HS512 EdDSA"
    )]
    Method(String),
    /// The HMAC secret, which is read from the `priv-key` file, is missing or empty.
    #[error("priv-key: sign-method={0} requires a file that contains the secret")]
    NoSecret(String),
    /// Neither a private nor a public key is configured.
    #[error("priv-key: required unless pub-key is set")]
    NoKey,
    /// The private key is invalid or of the wrong type.
    #[error("priv-key: {0}")]
    Private(InvalidKey),
    /// The public key is invalid or of the wrong type.
    #[error("pub-key: {0}")]
    Public(InvalidKey),
    /// The public key does not match the private key.
    #[error("pub-key: does not match priv-key; use the matching public key or omit pub-key")]
    Mismatch,
}

/// The reason why a key file is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    /// The file is not valid PEM or has no usable private key.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// The file has neither a public key nor a certificate.
    #[error("no PEM-encoded public key or certificate found")]
    NoPublicKey,
    /// The PEM block with this label cannot be parsed.
    #[error("the {0} block is malformed")]
    Malformed(String),
    /// The key type does not suit the signing method.
    #[error("wrong key type: sign-method={method} requires {expected}")]
    WrongType {
        /// The signing method.
        method: String,
        /// A description of the required key type.
        expected: &'static str,
    },
    /// A trial signature with this signing method failed.
    #[error("the key cannot sign with {0}")]
    CannotSign(String),
}

/// An error in signing a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignError {
    /// Only a public key is configured.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    /// The signature could not be computed.
    #[error("auth: token could not be signed")]
    Failed,
}

impl Jwt {
    /// Loads the keys from the contents of their files. The public key is optional if a private key
    /// is given.
    pub fn new(
        method: &str,
        public: Option<&[u8]>,
        private: Option<&[u8]>,
        ttl: Duration,
    ) -> Result<Jwt, KeyError> {
        let (keys, verification_key) = keys(method, public, private)?;
        let jwt = Jwt { keys, key_id: key_id(method, &verification_key), ttl };
        if jwt.can_sign() {
            // Report an unusable key at startup rather than at the first login.
            let far_future = 1 << 40;
            let unusable = || KeyError::Private(InvalidKey::CannotSign(method.to_owned()));
            let token = jwt.sign("probe", 0, far_future).map_err(|_| unusable())?;
            jwt.verify(&token).ok_or_else(unusable)?;
        }
        Ok(jwt)
    }

    /// Returns an ID that is equal on members that accept each other's tokens.
    pub fn key_id(&self) -> &str {
        &self.key_id
    }

    fn can_sign(&self) -> bool {
        match &self.keys {
            Keys::Es512(keys) => keys.can_sign(),
            Keys::Library(keys) => keys.sign.is_some(),
        }
    }

    /// Issues a token for a user. `now` is in Unix seconds.
    pub fn sign(&self, user: &str, revision: u64, now: u64) -> Result<String, SignError> {
        if !self.can_sign() {
            return Err(SignError::VerifyOnly);
        }
        let exp = now.saturating_add(self.ttl.as_secs());
        self.encode(&NewClaims { username: user, revision, exp }).ok_or(SignError::Failed)
    }

    fn encode(&self, claims: &impl Serialize) -> Option<String> {
        match &self.keys {
            Keys::Es512(keys) => keys.sign(claims),
            Keys::Library(keys) => keys.sign.as_ref().and_then(|key| {
                jsonwebtoken::encode(&Header::new(keys.algorithm), claims, key).ok()
            }),
        }
    }

    /// Returns a token's claims if it is correctly signed and currently valid.
    pub fn verify(&self, token: &str) -> Option<Claims> {
        self.decode(token)?.valid_now()
    }

    /// Returns a token's claims if it is correctly signed.
    pub(super) fn decode(&self, token: &str) -> Option<TokenClaims> {
        match &self.keys {
            Keys::Es512(keys) => keys.verify(token),
            Keys::Library(keys) => {
                Some(jsonwebtoken::decode(token, &keys.verify, &keys.validation).ok()?.claims)
            }
        }
    }
}

/// A public key, from a `SubjectPublicKeyInfo`.
struct PublicKey {
    /// The algorithm identifier, which includes the curve of an elliptic-curve key.
    algorithm: Vec<u8>,
    bits: Vec<u8>,
}

impl PublicKey {
    fn parse(der: &[u8]) -> Option<PublicKey> {
        let (_, info) = Any::from_der(der).ok()?;
        let (rest, algorithm) = Any::from_der(info.data).ok()?;
        let (_, bits) = Any::from_der(rest).ok()?;
        let (_unused, bits) = bits.data.split_first()?;
        Some(PublicKey { algorithm: algorithm.data.to_vec(), bits: bits.to_vec() })
    }

    /// Parses a PEM file that contains a public key or a certificate.
    fn read(file: &[u8]) -> Result<PublicKey, InvalidKey> {
        let blocks = pem::blocks(file);
        let labels = ["PUBLIC KEY", "RSA PUBLIC KEY", "CERTIFICATE"];
        let block = blocks.iter().find(|block| labels.contains(&&*block.label));
        let block = block.ok_or(InvalidKey::NoPublicKey)?;
        let der = block.der.clone()?;
        let key = match &*block.label {
            "RSA PUBLIC KEY" => PublicKey::parse(&public_key_to_spki(&alg_id::RSA_ENCRYPTION, der)),
            "CERTIFICATE" => X509Certificate::from_der(&der)
                .ok()
                .and_then(|(_, certificate)| PublicKey::parse(certificate.public_key().raw)),
            _ => PublicKey::parse(&der),
        };
        key.ok_or_else(|| InvalidKey::Malformed(block.label.clone()))
    }
}

/// Returns the key type that a signing method requires, and its description for error messages.
fn key_type(method: &str) -> Option<(AlgorithmIdentifier, &'static str)> {
    Some(match method {
        "ES256" => (alg_id::ECDSA_P256, "a P-256 EC key"),
        "ES384" => (alg_id::ECDSA_P384, "a P-384 EC key"),
        "ES512" => (alg_id::ECDSA_P521, "a P-521 EC key"),
        "EdDSA" => (alg_id::ED25519, "an Ed25519 key"),
        "RS256" | "RS384" | "RS512" | "PS256" | "PS384" | "PS512" => {
            (alg_id::RSA_ENCRYPTION, "an RSA key of at least 2048 bits")
        }
        _ => return None,
    })
}

/// Derives the ID of a verification key. The metrics publish it, so it is a slow hash, with which
/// an HMAC secret is no easier to guess than by sending tokens.
fn key_id(method: &str, key: &[u8]) -> String {
    let digest = Sha256::new().chain_update(method).chain_update(key).finalize();
    let [a, b, c, d, ..] = bcrypt::bcrypt(10, *b"callboard jwt id", &digest);
    format!("{:08x}", u32::from_be_bytes([a, b, c, d]))
}

/// Returns the keys, and the bytes of the one that verifies tokens.
fn keys(
    method: &str,
    public: Option<&[u8]>,
    private: Option<&[u8]>,
) -> Result<(Keys, Vec<u8>), KeyError> {
    let algorithm = match method {
        "HS256" => Some(Algorithm::HS256),
        "HS384" => Some(Algorithm::HS384),
        "HS512" => Some(Algorithm::HS512),
        _ => None,
    };
    if let Some(algorithm) = algorithm {
        // The whole file is the secret, whatever its format.
        let secret = private.unwrap_or_default();
        return match (EncodingKey::from_secret(secret), DecodingKey::from_secret(secret)) {
            (Ok(sign), Ok(verify)) => {
                Ok((library_keys(algorithm, Some(sign), verify), secret.to_vec()))
            }
            _ => Err(KeyError::NoSecret(method.to_owned())),
        };
    }
    let (key_type, expected) =
        key_type(method).ok_or_else(|| KeyError::Method(method.to_owned()))?;
    let wrong_type = InvalidKey::WrongType { method: method.to_owned(), expected };
    let public = public.map(PublicKey::read).transpose().map_err(KeyError::Public)?;
    if public.as_ref().is_some_and(|key| key.algorithm != key_type.as_ref()) {
        return Err(KeyError::Public(wrong_type));
    }
    let private = private.map(pem::private_key).transpose();
    let private = private.map_err(|error| KeyError::Private(error.into()))?;
    let derived = match &private {
        None => None,
        Some(key) => {
            let public = any_supported_type(key)
                .ok()
                .and_then(|key| key.public_key().map(|key| key.to_vec()));
            let public = public.and_then(|der| PublicKey::parse(&der));
            let public = public.filter(|public| public.algorithm == key_type.as_ref());
            Some(public.ok_or_else(|| KeyError::Private(wrong_type.clone()))?)
        }
    };
    if let (Some(derived), Some(public)) = (&derived, &public)
        && derived.bits != public.bits
    {
        return Err(KeyError::Mismatch);
    }
    let verify = derived.or(public).ok_or(KeyError::NoKey)?.bits;
    let unusable = || KeyError::Private(wrong_type.clone());
    let curve = |curve: &'static EcdsaSigningAlgorithm| {
        let sign = private.as_ref().map(|key| ec_key(curve, key).ok_or_else(unusable)).transpose();
        sign.map(|sign| (sign, DecodingKey::from_ec_der(&verify)))
    };
    let rsa = |algorithm| {
        let sign = private.as_ref().map(|key| EncodingKey::from_rsa_der(pkcs1(key)));
        library_keys(algorithm, sign, DecodingKey::from_rsa_der(&verify))
    };
    let keys = match method {
        "ES256" => {
            let (sign, verify) = curve(&ECDSA_P256_SHA256_FIXED_SIGNING)?;
            library_keys(Algorithm::ES256, sign, verify)
        }
        "ES384" => {
            let (sign, verify) = curve(&ECDSA_P384_SHA384_FIXED_SIGNING)?;
            library_keys(Algorithm::ES384, sign, verify)
        }
        "ES512" => {
            let keys = Es512::new(&verify, private.as_ref().map(PrivateKeyDer::secret_der));
            Keys::Es512(keys.ok_or_else(unusable)?)
        }
        "EdDSA" => {
            let sign = private.as_ref().map(|key| EncodingKey::from_ed_der(key.secret_der()));
            library_keys(Algorithm::EdDSA, sign, DecodingKey::from_ed_der(&verify))
        }
        "RS256" => rsa(Algorithm::RS256),
        "RS384" => rsa(Algorithm::RS384),
        "RS512" => rsa(Algorithm::RS512),
        "PS256" => rsa(Algorithm::PS256),
        "PS384" => rsa(Algorithm::PS384),
        _ => rsa(Algorithm::PS512),
    };
    Ok((keys, verify))
}

/// Builds the keys for a method that `jsonwebtoken` supports. Its time checks are disabled, because
/// [`TokenClaims::valid_at`] performs them for all methods.
fn library_keys(algorithm: Algorithm, sign: Option<EncodingKey>, verify: DecodingKey) -> Keys {
    let mut validation = Validation::new(algorithm);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_nbf = false;
    validation.validate_aud = false;
    Keys::Library(Box::new(LibraryKeys { algorithm, sign, verify, validation }))
}

/// Converts an elliptic-curve key to PKCS#8, which `jsonwebtoken` requires.
fn ec_key(curve: &'static EcdsaSigningAlgorithm, key: &PrivateKeyDer<'_>) -> Option<EncodingKey> {
    let key = EcdsaKeyPair::from_private_key_der(curve, key.secret_der()).ok()?;
    Some(EncodingKey::from_ec_der(key.to_pkcs8v1().ok()?.as_ref()))
}

/// Returns an RSA key in PKCS#1, which `jsonwebtoken` requires. PKCS#8 wraps it as
/// `SEQUENCE { version, algorithm, key }`.
fn pkcs1<'a>(key: &'a PrivateKeyDer<'_>) -> &'a [u8] {
    let inner = |der: &'a [u8]| {
        let (_, info) = Any::from_der(der).ok()?;
        let (rest, _version) = Any::from_der(info.data).ok()?;
        let (rest, _algorithm) = Any::from_der(rest).ok()?;
        let (_, key) = Any::from_der(rest).ok()?;
        Some(key.data)
    };
    let der = key.secret_der();
    if matches!(key, PrivateKeyDer::Pkcs8(_)) { inner(der).unwrap_or(der) } else { der }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512,
        PKCS_ED25519, PKCS_RSA_SHA256, SignatureAlgorithm,
    };

    use serde_json::json;

    use super::*;

    const TTL: Duration = Duration::from_secs(60);

    #[test]
    fn the_key_id_depends_only_on_the_method_and_the_verification_key() {
        let id = |method, public: Option<&str>, private: Option<&str>| {
            Jwt::new(method, public.map(str::as_bytes), private.map(str::as_bytes), TTL)
                .unwrap()
                .key_id
        };
        let [(public, private), (other, _)] = [(); 2].map(|()| pair(&PKCS_ED25519));
        assert_eq!(id("EdDSA", Some(&public), None), id("EdDSA", None, Some(&private)));
        assert_ne!(id("EdDSA", Some(&public), None), id("EdDSA", Some(&other), None));
        assert_ne!(id("HS256", None, Some("a")), id("HS256", None, Some("b")));
        assert_ne!(id("HS256", None, Some("a")), id("HS384", None, Some("a")));
    }

    /// Generates a public and a private key in PEM format.
    fn pair(kind: &'static SignatureAlgorithm) -> (String, String) {
        let pair = KeyPair::generate_for(kind).unwrap();
        (pair.public_key_pem(), pair.serialize_pem())
    }

    fn now() -> u64 {
        wall_clock().0 / 1_000_000_000
    }

    #[test]
    fn tokens_verify_only_with_the_same_method_and_key() {
        let (rsa, p256) = (pair(&PKCS_RSA_SHA256), pair(&PKCS_ECDSA_P256_SHA256));
        let (p384, p521) = (pair(&PKCS_ECDSA_P384_SHA384), pair(&PKCS_ECDSA_P521_SHA512));
        let (ed, secret) = (pair(&PKCS_ED25519), (String::new(), "a long secret".to_owned()));
        let all = [
            ("RS256", &rsa),
            ("RS384", &rsa),
            ("RS512", &rsa),
            ("PS256", &rsa),
            ("PS384", &rsa),
            ("PS512", &rsa),
            ("ES256", &p256),
            ("ES384", &p384),
            ("ES512", &p521),
            ("HS256", &secret),
            ("HS384", &secret),
            ("HS512", &secret),
            ("EdDSA", &ed),
        ];
        let open = |method, (public, private): &(String, String)| {
            Jwt::new(method, Some(public.as_bytes()), Some(private.as_bytes()), TTL)
        };
        let created = all.map(|(method, keys)| (method, open(method, keys).unwrap()));
        for (signer, jwt) in &created {
            let token = jwt.sign("alice", 7, now()).unwrap();
            for (verifier, other) in &created {
                let claims = other.verify(&token).map(|claims| (claims.username, claims.revision));
                let expected = (verifier == signer).then(|| ("alice".to_owned(), 7));
                assert_eq!(claims, expected, "signed with {signer}, verified with {verifier}");
            }
            assert_eq!(jwt.verify(&jwt.sign("alice", 7, now() - 61).unwrap()), None, "{signer}");
            assert_eq!(jwt.verify(""), None);
        }
        for (method, keys) in all {
            let kind = &method[..2];
            for (other, others) in all.iter().filter(|(_, others)| *others != keys) {
                if kind != "HS" {
                    assert!(open(method, others).is_err(), "{method} with keys of {other}");
                }
            }
        }
    }

    #[test]
    fn claims_of_externally_issued_tokens_are_validated() {
        let (_, p521) = pair(&PKCS_ECDSA_P521_SHA512);
        for jwt in [
            Jwt::new("HS256", None, Some(b"a long secret"), TTL).unwrap(),
            Jwt::new("ES512", None, Some(p521.as_bytes()), TTL).unwrap(),
        ] {
            let (before, after) = (now() - 100, now() + 100);
            for (claims, is_valid) in [
                (json!({}), true),
                (json!({"exp": after}), true),
                (json!({"exp": after as f64 + 0.5}), true),
                (json!({"exp": before}), false),
                (json!({"exp": before as f64 + 0.5}), false),
                (json!({"exp": 0}), true),
                (json!({"exp": -1.5e300}), false),
                (json!({"exp": 1e300}), true),
                (json!({"exp": null}), false),
                (json!({"exp": after.to_string()}), false),
                (json!({"nbf": before}), true),
                (json!({"nbf": before as f64 + 0.5, "exp": after}), true),
                (json!({"nbf": after}), false),
                (json!({"nbf": after as f64 + 0.5}), false),
                (json!({"nbf": "soon"}), false),
                (json!({"iat": after, "iss": "x", "aud": ["y"], "sub": 1}), true),
                (json!({"revision": 7.0}), true),
                (json!({"revision": "7"}), false),
                (json!({"username": 7}), false),
            ] {
                let mut all = json!({"username": "alice", "revision": 7});
                all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
                let read = jwt.verify(&jwt.encode(&all).unwrap());
                let alice = Claims { username: "alice".to_owned(), revision: 7 };
                assert_eq!(read, is_valid.then_some(alice), "{jwt:?} {claims}");
            }
        }
    }

    #[test]
    fn unusable_keys_are_reported() {
        let (one, other) = (pair(&PKCS_ECDSA_P521_SHA512), pair(&PKCS_ECDSA_P521_SHA512));
        let small = pair(&PKCS_ECDSA_P256_SHA256);
        let open = |method, public: Option<&str>, private: Option<&str>| {
            let created =
                Jwt::new(method, public.map(str::as_bytes), private.map(str::as_bytes), TTL);
            created.map(|jwt| jwt.sign("alice", 1, now()).err())
        };
        let wrong_type = "wrong key type: sign-method=ES256 requires a P-256 EC key";
        for (method, public, private, expected) in [
            ("ES512", Some(&*one.0), Some(&*one.1), Ok(None)),
            ("ES512", None, Some(&*one.1), Ok(None)),
            ("ES512", Some(&*one.0), None, Ok(Some(SignError::VerifyOnly))),
            ("ES256", Some(&*small.0), None, Ok(Some(SignError::VerifyOnly))),
            ("ES512", Some(&*one.0), Some(&*other.1), Err("pub-key: does not match priv-key")),
            ("ES512", Some("nonsense"), None, Err("pub-key: no PEM-encoded public key")),
            ("ES512", Some(&*one.0), Some("nonsense"), Err("priv-key: no private key found")),
            ("ES256", Some(&*one.0), None, Err(wrong_type)),
            ("ES256", None, Some(&*one.1), Err(wrong_type)),
            ("ES256", None, None, Err("priv-key: required unless")),
            ("HS256", None, None, Err("priv-key: sign-method=HS256 requires a file")),
            ("HS256", None, Some(""), Err("priv-key: sign-method=HS256 requires a file")),
            ("none", Some(&*one.0), None, Err("sign-method=none: expected one of RS256 ")),
        ] {
            match (open(method, public, private), expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{method} {public:?}"),
                (Err(error), Err(part)) => {
                    assert!(error.to_string().contains(part), "{method} {public:?}: {error}");
                }
                (found, _) => panic!("{method} {public:?} {private:?}: {found:?}"),
            }
        }
    }
}
