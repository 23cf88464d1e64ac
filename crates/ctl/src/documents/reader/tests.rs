//! Tests of all readers, with files as people write them.

use super::*;
use crate::documents::DocumentFormat::{Env, Json, Properties, Toml, Yaml};

/// Returns the keys as `name=value`, followed by the warnings; or the errors.
fn result(bytes: &[u8], format: Option<DocumentFormat>, documents: &[usize]) -> String {
    match read(bytes, format, documents) {
        Ok((document, warnings)) => {
            let entries = document.entries.iter().map(|(key, value)| {
                format!("{}={}", String::from_utf8_lossy(key), String::from_utf8_lossy(value))
            });
            let warnings = warnings.iter().map(|warning| warning.describe("warning"));
            entries.chain(warnings).collect::<Vec<_>>().join("|")
        }
        Err(error) => error.describe("error").replace('\n', "|"),
    }
}

#[track_caller]
fn check(format: impl Into<Option<DocumentFormat>> + Copy, cases: &[(&str, &str)]) {
    let wrong: Vec<_> = (cases.iter())
        .map(|(text, expected)| (text, expected, result(text.as_bytes(), format.into(), &[])))
        .filter(|(_, expected, actual)| match expected.strip_suffix('…') {
            Some(start) => !actual.starts_with(start),
            None => actual != *expected,
        })
        .collect();
    assert!(wrong.is_empty(), "text, expected, actual: {wrong:#?}");
}

#[test]
fn yaml_maps_are_folders_and_scalars_keep_their_spelling() {
    check(
        Yaml,
        &[
            (
                "db:\n  host: h\ndb/user: x\na/: {b: 1, '': 2}\n\"\": 3",
                "=3|a/=2|a/b=1|db/host=h|db/user=x",
            ),
            ("a: 1.10\nb: 0x1F\nc: yes\nd: 1_000\n010: 010", "010=010|a=1.10|b=0x1F|c=yes|d=1_000"),
            (
                "e: 2024-01-02 # date\nf: |\n  x\n  y\ng: ''\nh: 'null'",
                "e=2024-01-02|f=x\ny\n|g=|h=null",
            ),
            ("a: !!binary aGk=\n!!binary Yg==: !!str null", "a=hi|b=null"),
            ("", ""),
            ("# nothing\n---\n", ""),
            ("a: {}", ""),
        ],
    );
    let (document, _) = read(b"a: {}\nb: 1\nc/: {}", Some(Yaml), &[]).unwrap();
    assert_eq!(document.folders, ["a/", "c/"]);
}

#[test]
fn yaml_scalars_keep_their_types_in_lists() {
    check(
        Yaml,
        &[
            ("a: [True, FALSE, Null, 'True', yes]", r#"a=[true,false,null,"True","yes"]"#),
            ("a: [0x1F, 0o17, +1, .5, -2., +1e3]", "a=[31,15,1,0.5,-2.0,1e3]"),
            ("a: [010, 1.2.3, ., +-1, 0x, .inf]", r#"a=["010","1.2.3",".","+-1","0x",".inf"]"#),
            ("a: [!!int '1', !!bool 'True', !!str 1]", r#"a=[1,true,"1"]"#),
            ("a: &x True\nb: [*x]", "a=True|b=[true]"),
        ],
    );
}

#[test]
fn yaml_names_can_have_anchors_and_be_aliases() {
    check(
        Yaml,
        &[
            ("&n port: 1\nb: *n\nc:\n  *n : 2", "b=port|c/port=2|port=1"),
            ("a: &v host\n*v : 1", "a=host|host=1"),
            ("a: &v {b: 1}\n*v : 1", "error…"),
        ],
    );
}

#[test]
fn lists_are_json_arrays_and_nulls_are_empty() {
    let expected = r#"a=[1.10,"2",true,{"z":"x","b":[]}]|b="#;
    check(Yaml, &[("a:\n- 1.10\n- '2'\n- true\n- z: x\n  b: []\nb:\n", expected)]);
    check(Json, &[(r#"{"a": [1.10, "2", true, {"z": "x", "b": []}], "b": null}"#, expected)]);
    check(Toml, &[("a = [1.10, '2', true, {z = 'x', b = []}]\nb = ''", expected)]);
    check(Yaml, &[("a: [~, 010, 1 2]", r#"a=[null,"010","1 2"]"#)]);
}

#[test]
fn yaml_merge_keys_prefer_own_and_earlier_entries() {
    let maps = "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\n";
    let keys = "a/x=1|a/y=1|b/y=2|b/z=2";
    check(
        Yaml,
        &[
            (&format!("{maps}c: *a"), &format!("{keys}|c/x=1|c/y=1")),
            (&format!("{maps}c: {{<<: [*a, *b], x: 3}}"), &format!("{keys}|c/x=3|c/y=1|c/z=2")),
            ("a: {<<: [1]}", "error, line 1, column 5: << expects a map or a list of maps…"),
        ],
    );
}

#[test]
fn alias_expansion_is_bounded() {
    let long = "x".repeat(100_000);
    for (first, open, close) in [("1", "{b: ", "}"), (&*long, "[", "]")] {
        let separator = if open == "[" { ", " } else { ", c: " };
        let doubled = |n| format!("a{n}: &a{n} {open}*a{0}{separator}*a{0}{close}\n", n - 1);
        let text = format!("a0: &a0 {first}\n{}", (1..100).map(doubled).collect::<String>());
        assert!(
            result(text.as_bytes(), Some(Yaml), &[]).ends_with("aliases expand to too much data")
        );
    }
}

#[test]
fn yaml_documents_are_merged_only_on_request() {
    let text = b"---\na: 1\nb: 1\n---\nb: 2\n---\nc: !vault x\n---\n";
    let with = |documents: &[usize]| result(text, Some(Yaml), documents);
    let second = "error, line 4, column 1: a second YAML document begins here (3 in total)";
    assert!(with(&[]).starts_with(second), "{}", with(&[]));
    assert_eq!(with(&[2]), "b=2");
    assert_eq!(with(&[1, 2]), "a=1|b=2");
    assert_eq!(with(&[3]), "error, line 7, column 11: unknown tag !vault");
    assert_eq!(with(&[4]), "error: there is no document 4; the file has 3");
    check(Yaml, &[("# title\n---\na: 1\n---\n", "a=1")]);
}

#[test]
fn all_errors_are_reported_with_their_positions() {
    check(
        Yaml,
        &[
            (
                "a: {b: 1}\né: !secret x\na/b: 3\nd: [{e: 1, e: 2}]",
                "error, line 2, column 12: unknown tag !secret|\
                 error, line 3, column 1: a/b is already defined on line 1|\
                 error, line 4, column 12: e is defined twice",
            ),
            ("a: !!binary x", "error, line 1, column 1: a: invalid base64…"),
            ("- a", "error, line 1, column 1: expected a map of names and values"),
            ("a: 1\n b: 2", "error, line 2, column 3: mapping values are not allowed…"),
            ("{\"a\": 1 // one\n}", "error, line 1, column 7: YAML comments begin with #…"),
        ],
    );
    let many = result("?\n".repeat(150).as_bytes(), Some(Env), &[]);
    assert!(
        many.ends_with(
            "line 100, column 1: expected NAME=value|error: 50 more errors are not shown"
        )
    );
    assert_eq!(result(b"a = x\nb = 1\nc = y", Some(Toml), &[]).matches("invalid TOML").count(), 2);
}

#[test]
fn invisible_characters_are_named() {
    for (format, text) in [
        (Yaml, "db:\n\u{a0}\u{a0}host: x"),
        (Yaml, "db:\n  host:\u{a0}x"),
        (Yaml, "host:\u{a0}x"),
        (Yaml, "a: 1\nhost:\u{a0}x\nb: 2"),
        (Yaml, "db:\n  host:\u{a0}x\n  port: 1"),
        (Toml, "host\u{a0}= 1"),
        (Env, "HOST\u{a0}=x"),
        (Properties, "host\u{a0}= x"),
    ] {
        let actual = result(text.as_bytes(), Some(format), &[]);
        let is_named = actual.starts_with("error") && actual.contains("a no-break space (U+00A0)");
        assert!(is_named, "{text:?}: {actual}");
    }
    assert!(result("{“a”: 1}".as_bytes(), Some(Json), &[]).contains("a typographic quote"));
    let kept = "a=1\u{200b}|warning, line 1, column 4: the value ends with a zero-width space…";
    check(Yaml, &[("a: 1\u{200b}", kept), ("a: 1\u{a0}km", "a=1\u{a0}km")]);
}

#[test]
fn json_allows_only_comments_and_trailing_commas() {
    check(
        Json,
        &[
            ("// a\n{\"a\": 1.50, // b\n/* \"c\": 1, */ \"d\": \"//\",}", "a=1.50|d=//"),
            (r#"{"d": "\ud83d\ude00\/", "e": {"$base64": "aGk="}}"#, "d=😀/|e=hi"),
            ("{\n \"a\":tru}", "error, line 2, column 6: invalid JSON…"),
            ("{\"a\": \"x\ny\"}", "error, line 1, column 9: invalid JSON…"),
            ("[1]", "error: expected a JSON object of names and values"),
        ],
    );
    for text in
        ["{a: 1}", "{\"a\": 'b'}", "{\"a\": 1 \"b\": 2}", "{\"a\": 01}", "{\"a\": 1", "{}{}"]
    {
        check(Json, &[(text, "error, line 1, column …")]);
    }
}

#[test]
fn toml_tables_are_folders() {
    let text = "a.b = 1_000\n[c]\nd = 0o644\ne = 1979-05-27 07:32:00\n[[f]]\ng = true";
    check(Toml, &[(text, r#"a/b=1000|c/d=0o644|c/e=1979-05-27 07:32:00|f=[{"g":true}]"#)]);
}

#[test]
fn env_files_are_read_without_expansion() {
    check(
        Env,
        &[
            ("# c\nexport A = b c # d\nE=#f\nG= # h\nexport=1", "A=b c|E=#f|G=|export=1"),
            ("A='$b\\n\n#' # c\nD=\"\\\"\\n\\$e\\d\"", "A=$b\\n\n#|D=\"\n$e\\d"),
            ("A=${B}/c", "A=${B}/c|warning, line 1, column 3: variables are not expanded…"),
            ("A=1\nA=2", "A=2|warning, line 2, column 1: A overrides its value from line 1"),
            ("A=\"b\nC=d", "error, line 1, column 3: the closing quote is missing"),
            (
                "A=\"b\nC=\"d\"",
                "error, line 2, column 4: unexpected text after the value quoted on line 1",
            ),
            ("A\nB: c", "error, line 1, column 1: expected NAME=value|error, line 2…"),
        ],
    );
}

#[test]
fn properties_are_read_as_in_java() {
    check(
        Properties,
        &[
            (
                "! c\\\na.b = c # d\ne:f\ng h\ni",
                "a.b=c # d|e=f|g=h|i=|warning, line 4, column 1: the line has no =…",
            ),
            ("a=\"b\"", "a=\"b\"|warning, line 1, column 1: the quotes are part of the value…"),
            ("a=1\r\n#--- \r\nb=2", "a=1|b=2|warning, line 2, column 1: Spring begins another…"),
            ("a=1\n!---", "a=1|warning, line 2, column 1: Spring begins another…"),
            ("a=1\n#------\nb=\\\n#---", "a=1|b=#---"),
            ("a=b ", "a=b |warning, line 1, column 1: the trailing whitespace is part…"),
            ("a\\ b\\:=c,\\\n   #d\\\\\ne=\\u00e9\\ud83d\\ude00\\t", "a b:=c,#d\\|e=é😀\t"),
            ("a=C:\\users", "error, line 1, column 1: invalid \\u escape…"),
            ("[db]\na=1", "error, line 1, column 1: a .properties file has no sections…"),
        ],
    );
    assert!(
        result(b"a=\xe9", Some(Properties), &[]).starts_with("a=é|warning: the file is not UTF-8")
    );
}

#[test]
fn dumps_of_other_tools_are_recognized() {
    let etcd = |rest: &str| format!(r#"{{"header":{{"cluster_id":1,"revision":2}}{rest}}}"#);
    let kvs = r#","kvs":[{"key":"YQ==","value":"MQ=="},{"key":"Yg=="},{"key":"Yw==","lease":7}]"#;
    check(
        None,
        &[
            (&etcd(kvs), "a=1|b="),
            (&etcd(""), ""),
            (&etcd(r#","kvs":[{"key":"YQ=="}]"#), "error: this etcdctl dump has no values…"),
            (&etcd(&format!("{kvs},\"more\":true")), "error: this etcdctl dump is incomplete…"),
            (
                r#"[{"key":"a/","flags":0,"value":""},{"key":"a/b","flags":0,"value":"MQ=="}]"#,
                "a/b=1",
            ),
            (r#"[{"key":"a/"},{"key":"a/b","value":"MQ=="}]"#, "a/b=1"),
            (r#"[{"Key":"a","Flags":1,"Value":null}]"#, "a=|warning: keys whose Consul flags…"),
            (r#"[{"key":"a","flags":0,"value":"?"}]"#, "error, line 1, column 23: the value in…"),
            (r#"{"action":"get","node":{"nodes":[]}}"#, "error: this is a response of etcd's v2…"),
            (r#"{"header":{"cluster_id":"1"}}"#, "header/cluster_id=1"),
        ],
    );
}

#[test]
fn piped_input_is_read_only_if_its_format_is_certain() {
    check(
        None,
        &[
            ("a: b=c\nd: |\n  e=f", "a=b=c|d=e=f…"),
            ("{a: {b: 1}}", "a/b=1"),
            ("/*: 1\n//a: 2", "/*=1|//a=2"),
            ("a=b:\n  c: 1", "a=b/c=1"),
            ("// c\n{\"a\": 1,}", "a=1"),
            ("{\"a\":tru}", "error, line 1, column 6: invalid JSON…"),
            ("A=1\nB=x y", "A=1|B=x y"),
            ("[db]\nport = 1", "db/port=1"),
            (
                "A=Note: closed",
                "error: the format is ambiguous|specify --format env or --format yaml…",
            ),
            ("a.b=1", "error: the format is ambiguous…"),
            ("A=\"b\"", "error: the format is ambiguous…"),
            ("a = \"b", "error: cannot detect the format…"),
        ],
    );
}

#[test]
fn encodings_and_line_endings_do_not_matter() {
    for (format, text) in [
        (Yaml, "a: é\nb: |-\n  1\n  2\n"),
        (Json, "{\"a\": \"é\", // c\n\"b\": \"1\\n2\"}"),
        (Toml, "a = 'é'\nb = '''\n1\n2'''\n"),
        (Env, "a=é\nb='1\n2'\n"),
        (Properties, "a=é\nb=1\\n\\\n 2\n"),
    ] {
        for (mark, newline) in [("", "\n"), ("\u{feff}", "\r\n"), ("", "\r")] {
            let text = format!("{mark}{}", text.replace('\n', newline));
            let marked = format!("\u{feff}{}", text.trim_start_matches(mark));
            for bytes in [
                text.into_bytes(),
                marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            ] {
                assert_eq!(result(&bytes, Some(format), &[]), "a=é|b=1\n2", "{bytes:?}");
            }
        }
    }
    for (bytes, format, expected) in [
        (&b"a: 1\nb: \xe9"[..], Yaml, "line 2 is not valid UTF-8"),
        // Neither of these is read as ISO 8859-1.
        (b"a\0=\0\xe9\0", Properties, "line 1 has a NUL character"),
        (b"\xff\xfea\0=", Properties, "line 1 is not valid UTF-16"),
    ] {
        let expected = format!("error: {expected}; save the file as UTF-8");
        assert_eq!(result(bytes, Some(format), &[]), expected);
    }
}

/// Set `CALLBOARD_FUZZ_RUNS` for a longer run.
#[test]
fn mutated_documents_are_read_or_rejected_without_a_panic() {
    const DOCUMENTS: [&str; 7] = [
        "a: &x {b: [1, ~, 'é']}\nc:\n  <<: [*x]\n  d: |\n    text\n---\n? e\n: !!binary AA==\n",
        "{\"a\": {\"b\": [1e3, null, \"\\u00e9\"],}, /* c */ \"d\": {\"$base64\": \"AA==\"}} // e",
        "[{\"key\": \"a/b\", \"flags\": 0, \"value\": \"AA==\"}]",
        "{\"header\": {}, \"kvs\": [{\"key\": \"YQ==\", \"value\": \"AA==\"}], \"count\": 1}",
        "a.b = 1979-05-27\n[c]\nd = [{e = 'é'}]\n[[f]]\ng = \"\"\"\n\"\"\"\n",
        "export A=\"$B \\n é\" # c\nD='1\n2'\nE= x #y\n",
        "a\\ b : c\\\n  d\n! e\nf=\\ud83d\\ude00 é\n",
    ];
    let special: Vec<char> = "\"'\\#=:[]{},&*$-\n\r\t \0é\u{a0}\u{feff}😀".chars().collect();
    let cases = std::env::var("CALLBOARD_FUZZ_RUNS").map_or(3000, |text| text.parse().unwrap());
    let mut seed = 1_u64;
    let mut below = |limit: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as usize % limit
    };
    let mut accepted = 0;
    for case in 0..cases {
        let mut text: Vec<char> = DOCUMENTS[case % DOCUMENTS.len()].chars().collect();
        for _ in 0..=below(4) {
            let at = below(text.len() + 1);
            match below(8) {
                0 => text.truncate(at),
                1..=3 if at < text.len() => _ = text.remove(at),
                _ => text.insert(at, special[below(special.len())]),
            }
        }
        let text: String = text.into_iter().collect();
        for format in [None, Some(Yaml), Some(Json), Some(Toml), Some(Env), Some(Properties)] {
            let read = std::panic::catch_unwind(|| result(text.as_bytes(), format, &[]));
            let read = read.unwrap_or_else(|_| panic!("{format:?}: {text:?}"));
            accepted += usize::from(!read.starts_with("error"));
        }
    }
    assert!(accepted > cases / 2, "the mutations must leave some documents valid");
}
