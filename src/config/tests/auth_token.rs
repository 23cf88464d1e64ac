//! Tests of `auth-token`: the kinds of tokens and their options, in the spellings that users write.

use std::time::Duration;

use super::*;

#[test]
fn auth_token_options_are_parsed() {
    let config = |text: &str| try_load(&[&format!("--auth-token={text}")], &[]);
    let token = |text: &str| config(text).expect("valid").config.auth_token;
    assert_eq!(token("simple"), AuthToken::Simple);
    assert_eq!(
        token("jwt,pub-key=a,priv-key=b,sign-method=RS256,ttl=1m"),
        AuthToken::Jwt {
            sign_method: "RS256".to_owned(),
            pub_key: Some("a".into()),
            priv_key: Some("b".into()),
            ttl: Duration::from_secs(60),
        }
    );
    let jwt = |pub_key: Option<&str>, priv_key: Option<&str>, ttl| AuthToken::Jwt {
        sign_method: "ES256".to_owned(),
        pub_key: pub_key.map(Into::into),
        priv_key: priv_key.map(Into::into),
        ttl: Duration::from_secs(ttl),
    };
    for (text, expected, notices) in [
        ("", AuthToken::Simple, 0),
        ("simple,a=b", AuthToken::Simple, 1),
        ("jwt,sign-method=ES256,priv-key=a", jwt(None, Some("a"), 300), 0),
        ("jwt, ttl = 10m, priv-key = a ,sign-method=ES256,", jwt(None, Some("a"), 600), 0),
        ("jwt,ttl=,priv-key=,pub-key=a=b,sign-method=ES256", jwt(Some("a=b"), None, 300), 0),
        ("jwt,x=y,sign-method=ES256,priv-key=a", jwt(None, Some("a"), 300), 1),
    ] {
        let loaded = config(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        let notice_count = loaded.notices.len();
        assert_eq!((loaded.config.auth_token, notice_count), (expected, notices), "{text}");
    }
    for (bad, part) in [
        ("none", "unknown token type \"none\""),
        ("jwt", "sign-method is missing"),
        ("jwt,pub-key", "\"pub-key\" has no value"),
        ("jwt,pub-key=a", "sign-method is missing"),
        ("jwt,sign-method=RS256", "priv-key is missing"),
        ("jwt,sign-method=RS256,pub-key=a,ttl=0", "ttl=0: expected at least 1s"),
        ("jwt,sign-method=RS256,pub-key=a,ttl=x", "ttl=x: expected"),
        ("jwt,sign-method=RS256,pub-key=a,pub-key=b", "pub-key is given twice"),
    ] {
        let error = config(bad).expect_err(bad).to_string();
        assert!(error.contains("for --auth-token: expected"), "{error}");
        assert!(error.contains(part), "{part}: {error}");
        assert!(!error.contains('\n'), "{error}");
    }
}
