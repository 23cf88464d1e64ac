//! Fuzzes the credential parsers: simple tokens, JWTs and Basic authentication.

use std::{sync::OnceLock, time::Duration};

use callboard::service::auth::{Credential, SimpleToken, jwt::Jwt};

fn jwt() -> &'static Jwt {
    static JWT: OnceLock<Jwt> = OnceLock::new();
    JWT.get_or_init(|| {
        let secret = b"a secret for tests";
        Jwt::new("HS256", None, Some(secret), Duration::from_secs(300)).expect("a valid secret")
    })
}

fn token() -> String {
    jwt().sign("root", 1, 1 << 40).expect("a signed token")
}

pub fn run(data: &[u8]) {
    _ = Credential::new(data);
    let text = String::from_utf8_lossy(data);
    if let Some(claims) = jwt().verify(&text) {
        // Base64 has unused bits, so the signature may have other encodings. The signed part must
        // be unchanged.
        let signed = token();
        let part = |text: &str| text.rsplit_once('.').map(|(signed, _)| signed.to_owned());
        assert_eq!(part(&text), part(&signed), "only tokens that we signed are valid: {claims:?}");
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let none = "eyJhbGciOiJub25lIn0.eyJ1c2VybmFtZSI6InJvb3QiLCJyZXZpc2lvbiI6MSwiZXhwIjo5OTk5OTk5OTk5OTk5fQ.";
    let simple = SimpleToken::with_index(&"a".repeat(32), callboard::types::Index(7));
    vec![token().into_bytes(), none.into(), simple.into_bytes(), b"Basic cm9vdDpzZWNyZXQ=".to_vec()]
}
