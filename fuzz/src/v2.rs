//! Fuzzes the v2 request parsers: path, query, form, media type and member JSON.

use callboard::http::{
    path,
    v2::{media_type, members, params::Params},
};

use super::{Input, chunks};

pub fn run(data: &[u8]) {
    let mut input = Input(data);
    let is_get = input.byte() % 2 == 0;
    let (raw_path, query, body) = (input.chunk(), input.text(), input.chunk());
    _ = Params::parse(&query, body, is_get);
    _ = Params::parse("", body, is_get);
    _ = media_type::is_form(input.chunk());
    _ = members::is_member(body);
    if let Ok(decoded) = path::decode(raw_path) {
        let clean = path::clean(&decoded);
        assert_eq!(path::clean(&clean), clean, "cleaning must be idempotent");
        assert!(path::is_clean(&clean), "a cleaned path must be clean: {clean:?}");
        let encoded = path::encode(&decoded);
        let decoded_again = path::decode(encoded.as_bytes());
        assert_eq!(
            decoded_again.as_deref(),
            Ok(&decoded[..]),
            "an encoded path must be decoded correctly"
        );
        _ = path::is_too_deep(&decoded, 3);
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let form = "application/x-www-form-urlencoded; charset=utf-8";
    let rows: [(u8, [&str; 4]); 4] = [
        (0, ["/v2/keys/a/../b%2Fc//d/.", "recursive=true&wait=true&waitIndex=7&quorum=1", "", ""]),
        (1, ["/v2/keys/%C3%A9", "prevExist=false&ttl=100", "value=a+b%20c&ttl=&prevIndex=3", form]),
        (1, ["/", "prevValue=%", "value=%zz;dir=true", "text/plain; a=\"b\\\"\"; b*0*=utf-8''%20"]),
        (1, ["/v2/members", "", r#"{"peerURLs":["http://[::1]:2380"],"isLearner":true}"#, ""]),
    ];
    rows.iter().map(|(head, row)| chunks(&[*head], row.map(str::as_bytes))).collect()
}
