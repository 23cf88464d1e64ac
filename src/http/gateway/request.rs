//! Converts request messages from JSON to Protobuf. Accepts the same input as current (protojson)
//! and older versions of etcd's gateway. Error messages match protojson's and name the field.
//!
//! Field names may be in snake case or camel case, numbers quoted or unquoted, and enums given by
//! name or number. Bytes may use either base64 alphabet, with or without padding and line breaks.
//! Unknown fields, `null` fields and trailing data are ignored.

use bytes::Bytes;
use callboard_common::text::BYTE_ORDER_MARK;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::{
    reader::{JsonReader, Value, excerpt, invalid},
    scalars::{decode_base64, quoted_number, whole_number},
    schema::{Field, Kind, MESSAGES, Message, request_of},
};
use crate::http::v3::error::RpcError;

/// Converts a request for the RPC at this gRPC path. Empty input is treated as an empty request.
pub fn to_protobuf(path: &str, json: &[u8]) -> Result<Bytes, RpcError> {
    let json = json.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(json);
    let mut request = RequestReader { json, reader: JsonReader::new(json), out: Vec::new() };
    let Some(message) = request_of(path).filter(|_| request.reader.peek().is_some()) else {
        return Ok(Bytes::new());
    };
    request.out.reserve(json.len() * 3 / 4); // most of a large request is base64
    let begin = request.reader.position();
    match request.reader.value()? {
        Value::Object => request.message(message)?,
        Value::Null => {}
        _ => return Err(request.unexpected(begin)),
    }
    Ok(request.out.into())
}

struct RequestReader<'a> {
    json: &'a [u8],
    reader: JsonReader<'a>,
    out: Vec<u8>,
}

impl RequestReader<'_> {
    /// Reads the fields of an object after its `{`.
    fn message(&mut self, message: &Message) -> Result<(), RpcError> {
        let (mut is_first, mut seen_fields, mut seen_oneofs) = (true, 0_u64, 0_u64);
        while let Some(key) = self.reader.next_key(&mut is_first)? {
            let is_named = |field: &Field| {
                *key == *field.name.as_bytes() || *key == *field.json_name.as_bytes()
            };
            let Some(index) = message.fields.iter().position(is_named) else {
                self.reader.skip()?;
                continue;
            };
            let field = &message.fields[index];
            self.reader.peek();
            let begin = self.reader.position();
            if seen_fields & (1 << index) != 0 {
                return Err(self.error(begin, &format!("duplicate field {:?}", field.json_name)));
            }
            seen_fields |= 1 << index;
            let value = self.reader.value()?;
            if value == Value::Null {
                continue;
            }
            if field.is_repeated {
                self.list(field, &value, begin)?;
                continue;
            }
            if let Some(oneof) = field.oneof {
                if seen_oneofs & (1 << oneof) != 0 {
                    let text = format!(
                        "field {:?} conflicts with an earlier field of the same oneof",
                        field.json_name
                    );
                    return Err(self.error(begin, &text));
                }
                seen_oneofs |= 1 << oneof;
            }
            self.field(field, value, begin)?;
        }
        Ok(())
    }

    /// Reads an array. Numbers use Protobuf's packed encoding and share one key.
    fn list(&mut self, field: &Field, value: &Value<'_>, begin: usize) -> Result<(), RpcError> {
        if *value != Value::List {
            return Err(self.unexpected(begin));
        }
        let is_packed = !matches!(field.kind, Kind::String | Kind::Bytes | Kind::Message(_));
        let (begin_of_list, mut is_first) = (self.out.len(), true);
        while self.reader.has_item(&mut is_first)? {
            self.reader.peek();
            let begin = self.reader.position();
            let value = self.reader.value()?;
            if is_packed {
                let number = self.number(field, &value, begin)?;
                encode_varint(number, &mut self.out);
            } else {
                self.delimited(field, value, begin)?;
            }
        }
        if is_packed && self.out.len() > begin_of_list {
            self.insert_key_and_len(field, begin_of_list);
        }
        Ok(())
    }

    /// Reads the value of a non-repeated field. Default values are omitted, except in a `oneof`.
    fn field(&mut self, field: &Field, value: Value<'_>, begin: usize) -> Result<(), RpcError> {
        if let Kind::Message(_) = field.kind {
            return self.delimited(field, value, begin);
        }
        if let Kind::String | Kind::Bytes = field.kind {
            let is_empty = matches!(&value, Value::String(text) if text.is_empty());
            if is_empty && field.oneof.is_none() {
                return Ok(());
            }
            return self.delimited(field, value, begin);
        }
        let number = self.number(field, &value, begin)?;
        if number != 0 || field.oneof.is_some() {
            encode_key(field.number, WireType::Varint, &mut self.out);
            encode_varint(number, &mut self.out);
        }
        Ok(())
    }

    /// Reads a value that is length-delimited in Protobuf.
    fn delimited(&mut self, field: &Field, value: Value<'_>, begin: usize) -> Result<(), RpcError> {
        let begin_of_value = self.out.len();
        match (field.kind, value) {
            (Kind::Message(index), Value::Object) => self.message(&MESSAGES[index])?,
            (Kind::Message(_), _) => return Err(self.unexpected(begin)),
            (Kind::Bytes, Value::String(text)) => {
                if let Err(at) = decode_base64(&text, &mut self.out) {
                    let reason = format!("illegal base64 data at input byte {at}");
                    return Err(self.invalid_value(field, begin, &reason));
                }
            }
            (Kind::String, Value::String(text)) => {
                if std::str::from_utf8(&text).is_err() {
                    return Err(self.invalid_value(field, begin, "invalid UTF-8"));
                }
                self.out.extend_from_slice(&text);
            }
            _ => return Err(self.invalid_value(field, begin, "")),
        }
        self.insert_key_and_len(field, begin_of_value);
        Ok(())
    }

    /// Inserts the field's key and length before the bytes written since `at`.
    fn insert_key_and_len(&mut self, field: &Field, at: usize) {
        let len = (self.out.len() - at) as u64;
        let mut head = [0; 16];
        let mut rest = &mut head[..];
        encode_key(field.number, WireType::LengthDelimited, &mut rest);
        encode_varint(len, &mut rest);
        let head_len = 16 - rest.len();
        self.out.splice(at..at, head[..head_len].iter().copied());
    }

    /// Converts a value to its varint.
    fn number(&mut self, field: &Field, value: &Value<'_>, begin: usize) -> Result<u64, RpcError> {
        let within = |min: i128, max: i128| {
            let number = match value {
                Value::Number(text) => whole_number(text),
                Value::String(text) => quoted_number(text),
                _ => None,
            };
            number.filter(|number| (min..=max).contains(number)).map(|number| number as u64)
        };
        let number = match (field.kind, value) {
            (Kind::Bool, Value::Bool(value)) => Some(u64::from(*value)),
            (Kind::Int32, _) | (Kind::Enum(_), Value::Number(_)) => {
                within(i32::MIN.into(), i32::MAX.into())
            }
            (Kind::Int64, _) => within(i64::MIN.into(), i64::MAX.into()),
            (Kind::Uint32, _) => within(0, u32::MAX.into()),
            (Kind::Uint64, _) => within(0, u64::MAX.into()),
            (Kind::Enum(values), Value::String(name)) => {
                let found = values.iter().find(|(known, _)| {
                    known.as_bytes().eq_ignore_ascii_case(name) // no two names differ only in case
                });
                found.map(|(_, number)| i64::from(*number) as u64)
            }
            _ => None,
        };
        number.ok_or_else(|| {
            let reason = match field.kind {
                Kind::Enum(values) => {
                    let is_named: Vec<_> = values.iter().map(|(name, _)| *name).collect();
                    format!("not one of {}", is_named.join(", "))
                }
                _ => String::new(),
            };
            self.invalid_value(field, begin, &reason)
        })
    }

    fn invalid_value(&self, field: &Field, begin: usize, reason: &str) -> RpcError {
        let (kind, name) = (field.kind.name(), field.json_name);
        let value = excerpt(&self.json[begin..self.reader.position()]);
        let separator = if reason.is_empty() { "" } else { ": " };
        let text = format!("invalid value for {kind} field {name}: {value}{separator}{reason}");
        self.error(begin, &text)
    }

    fn error(&self, at: usize, text: &str) -> RpcError {
        invalid(format!("proto: ({}): {text}", self.line_and_column(at)))
    }

    /// The error for a value found where an object or array is expected.
    fn unexpected(&self, begin: usize) -> RpcError {
        let token = excerpt(&self.json[begin..self.reader.position()]);
        let place = self.line_and_column(begin);
        invalid(format!("proto: syntax error ({place}): unexpected token {token}"))
    }

    fn line_and_column(&self, at: usize) -> String {
        let mut lines = self.json[..at].split(|&byte| byte == b'\n');
        let last = String::from_utf8_lossy(lines.next_back().unwrap_or_default());
        let (line, column) = (lines.count() + 1, last.chars().count() + 1);
        format!("line {line}:{column}")
    }
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, engine::general_purpose::STANDARD};

    use super::*;
    use crate::http::v3::pb::etcdserverpb::{
        AlarmRequest, AuthUserAddRequest, MemberAddRequest, MemberRemoveRequest, PutRequest,
        RangeRequest, TxnRequest, WatchRequest, compare::TargetUnion, request_op::Request,
        watch_request::RequestUnion,
    };

    const PUT: &str = "/etcdserverpb.KV/Put";
    const RANGE: &str = "/etcdserverpb.KV/Range";
    const TXN: &str = "/etcdserverpb.KV/Txn";

    fn convert<M: prost::Message + Default>(path: &str, json: &str) -> Result<M, RpcError> {
        let protobuf = to_protobuf(path, json.as_bytes())?;
        let message = M::decode(&protobuf[..]).expect("valid Protobuf");
        assert_eq!(message.encoded_len(), protobuf.len(), "the shortest encoding: {json}");
        Ok(message)
    }

    fn error_of(path: &str, json: &str) -> String {
        let error = to_protobuf(path, json.as_bytes()).expect_err(json);
        assert_eq!(error.code(), crate::http::v3::error::Code::InvalidArgument, "{json}");
        error.to_string()
    }

    #[test]
    fn base64_is_accepted_in_all_variants() {
        for text in [
            "+/8=",
            "+/8",
            "-_8=",
            "-_8",
            "+/9=",
            r"+/8=\n",
            r"+\r\n/8=",
            r"\r\n+/8\n",
            r"-_\n8=\n",
            r"\u002b/8=",
        ] {
            let json = format!(r#"{{"key":"{text}"}}"#);
            let put: PutRequest =
                convert(PUT, &json).unwrap_or_else(|error| panic!("{json}: {error}"));
            assert_eq!(put.key[..], *b"\xfb\xff", "{json}");
        }
        // Every line ends with a newline, as in the output of Python's `base64.encodebytes`.
        for len in 0..200 {
            let bytes: Vec<u8> = (0..len).map(|n| n as u8 ^ 0xa5).collect();
            let lines: Vec<String> =
                bytes.chunks(57).map(|line| STANDARD.encode(line) + "\\n").collect();
            let put: PutRequest =
                convert(PUT, &format!(r#"{{"value":"{}"}}"#, lines.concat())).unwrap();
            assert_eq!(put.value[..], bytes[..], "{len} bytes");
        }
        for (text, at) in [
            ("app name", 3),
            ("!", 0),
            ("Y", 1),
            ("YQ= =", 2),
            ("Y Q==", 1),
            (r"YQ\t==", 2),
            ("+_8=", 0),
            (r"YWJj\u00e9", 4),
        ] {
            let error = error_of(PUT, &format!(r#"{{"key":"{text}"}}"#));
            let expected = format!(
                r#"proto: (line 1:8): invalid value for bytes field key: "{text}": illegal base64 data at input byte {at}"#
            );
            assert_eq!(error, expected);
        }
    }

    #[test]
    fn numbers_are_accepted_in_all_notations() {
        for (text, expected) in [
            ("7", 7),
            ("\"7\"", 7),
            ("\" 7\"", 7),
            ("7.0", 7),
            ("1e3", 1000),
            ("1E+3", 1000),
            ("\"1.0e3\"", 1000),
            ("1200e-2", 12),
            ("-0", 0),
            ("0e99", 0),
            ("-9223372036854775808", i64::MIN),
            ("\"9223372036854775807\"", i64::MAX),
            ("9223372036854775807.0", i64::MAX),
            ("9007199254740993.0", 9_007_199_254_740_993),
            ("9.007199254740993e15", 9_007_199_254_740_993),
            ("1e18", 1_000_000_000_000_000_000),
            ("null", 0),
        ] {
            let json = format!(r#"{{"lease":{text}}}"#);
            let put: PutRequest =
                convert(PUT, &json).unwrap_or_else(|error| panic!("{json}: {error}"));
            assert_eq!(put.lease, expected, "{json}");
        }
        for text in [
            "1.5",
            "\"\"",
            "\"x\"",
            "\"7 7\"",
            "\"007\"",
            "\"+7\"",
            "true",
            "9223372036854775808",
            "1e19",
            "1e999999999999",
            "1e-1",
            "\"-9223372036854775809\"",
            "\"0x7\"",
        ] {
            assert_eq!(
                error_of(PUT, &format!("{{\"key\":\"YQ==\",\n  \"lease\": {text}}}")),
                format!("proto: (line 2:12): invalid value for int64 field lease: {text}"),
            );
        }
        let remove = "/etcdserverpb.Cluster/MemberRemove";
        for text in ["18446744073709551615", "\"18446744073709551615\""] {
            let request: MemberRemoveRequest =
                convert(remove, &format!(r#"{{"ID":{text}}}"#)).unwrap();
            assert_eq!(request.id, u64::MAX);
        }
        assert!(error_of(remove, r#"{"ID":-1}"#).ends_with("uint64 field ID: -1"));
    }

    #[test]
    fn enums_are_accepted_by_name_in_any_case_and_by_number() {
        for text in ["\"DESCEND\"", "\"descend\"", "\"Descend\"", "2", "2.0"] {
            for name in ["sort_order", "sortOrder"] {
                let range: RangeRequest =
                    convert(RANGE, &format!(r#"{{"{name}":{text}}}"#)).unwrap();
                assert_eq!(range.sort_order, 2, "{text}");
            }
        }
        assert_eq!(
            error_of(RANGE, r#"{"sort_order":"down"}"#),
            r#"proto: (line 1:15): invalid value for enum field sortOrder: "down": not one of NONE, ASCEND, DESCEND"#,
        );
        let watch = r#"{"create_request":{"filters":["NOPUT","nodelete",1],"key":"YQ=="}}"#;
        let watch: WatchRequest = convert("/etcdserverpb.Watch/Watch", watch).unwrap();
        let Some(RequestUnion::CreateRequest(create)) = watch.request_union else {
            panic!("{watch:?}")
        };
        assert_eq!((create.filters, &create.key[..]), (vec![0, 1, 1], &b"a"[..]));
        let alarm: AlarmRequest =
            convert("/etcdserverpb.Maintenance/Alarm", r#"{"memberID":7,"alarm":"NOSPACE"}"#)
                .unwrap();
        assert_eq!((alarm.member_id, alarm.alarm), (7, 1));
    }

    #[test]
    fn messages_lists_and_oneofs_are_converted() {
        let json = r#"{"compare":[{"target":"CREATE","key":"YQ==","createRevision":"0"}],
            "success":[{"requestPut":{"key":"YQ=="}},{"request_txn":{"success":[{"request_range":{}}]}},{}],
            "failure":null}"#;
        let txn: TxnRequest = convert(TXN, json).unwrap();
        assert_eq!(txn.compare[0].target_union, Some(TargetUnion::CreateRevision(0)));
        assert!(matches!(txn.success[0].request, Some(Request::RequestPut(_))));
        assert!(matches!(txn.success[1].request, Some(Request::RequestTxn(_))));
        assert_eq!((txn.success.len(), txn.failure.len()), (3, 0));
        let add = r#"{"peerURLs":["http://a:1","http://b:2"],"isLearner":true}"#;
        let add: MemberAddRequest = convert("/etcdserverpb.Cluster/MemberAdd", add).unwrap();
        assert_eq!(
            (&*add.peer_ur_ls, add.is_learner),
            (&["http://a:1".into(), "http://b:2".into()][..], true)
        );
        let user = r#"{"name":"\u00e4","options":{"no_password":true}}"#;
        let user: AuthUserAddRequest = convert("/etcdserverpb.Auth/UserAdd", user).unwrap();
        assert_eq!(
            (&*user.name, user.options.map(|options| options.no_password)),
            ("ä", Some(true))
        );
    }

    #[test]
    fn text_around_a_request_is_ignored() {
        for json in [
            r#"{"key":"YQ=="} trailing"#,
            "\u{feff}{\"key\":\"YQ==\"}",
            "\r\n\t {\"key\" : \"YQ==\" , \"nope\":{\"a\":[1,null,\"}\"]},\"value\":null}\n",
        ] {
            let put: PutRequest =
                convert(PUT, json).unwrap_or_else(|error| panic!("{json}: {error}"));
            assert_eq!(put, PutRequest { key: "a".into(), ..PutRequest::default() }, "{json}");
        }
        for json in
            ["", " \r\n", "\u{feff}", "{}", "null", r#"{"key":null}"#, r#"{"key":"","lease":0}"#]
        {
            assert_eq!(to_protobuf(PUT, json.as_bytes()), Ok(Bytes::new()), "{json}");
        }
    }

    #[test]
    fn errors_name_the_field_and_the_position() {
        let deep = format!("{{\"nope\":{}", "[".repeat(100_000));
        let nested = r#"{"success":[{"request_txn":"#.repeat(1000);
        let long = format!(r#"{{"prev_kv":"{}"}}"#, "x".repeat(1000));
        let excerpt = format!(
            "proto: (line 1:12): invalid value for bool field prevKv: \"{}...",
            "x".repeat(63)
        );
        for (path, json, error) in [
            (PUT, "[]", "proto: syntax error (line 1:1): unexpected token ["),
            (PUT, " 7", "proto: syntax error (line 1:2): unexpected token 7"),
            (PUT, "{", "unexpected EOF"),
            (PUT, "{key:1}", "invalid character 'k' looking for beginning of object key string"),
            (PUT, r#"{"key":7}"#, "proto: (line 1:8): invalid value for bytes field key: 7"),
            (PUT, r#"{"key":["YQ=="]}"#, "proto: (line 1:8): invalid value for bytes field key: ["),
            (
                PUT,
                r#"{"prev_kv":"true"}"#,
                r#"proto: (line 1:12): invalid value for bool field prevKv: "true""#,
            ),
            (PUT, r#"{"prev_kv":1}"#, "proto: (line 1:12): invalid value for bool field prevKv: 1"),
            (PUT, r#"{"key":"YQ==","key":"Yg=="}"#, r#"proto: (line 1:21): duplicate field "key""#),
            (PUT, &long, &excerpt),
            (PUT, &deep, "exceeded max depth"),
            (TXN, &nested, "exceeded max depth"),
            (TXN, r#"{"success":{}}"#, "proto: syntax error (line 1:12): unexpected token {"),
            (TXN, r#"{"success":[7]}"#, "proto: syntax error (line 1:13): unexpected token 7"),
            (
                TXN,
                r#"{"success":[null]}"#,
                "proto: syntax error (line 1:13): unexpected token null",
            ),
            (
                TXN,
                r#"{"success":[{"request_put":{},"request_range":{}}]}"#,
                r#"proto: (line 1:47): field "requestRange" conflicts with an earlier field of the same oneof"#,
            ),
            (
                "/etcdserverpb.Auth/UserAdd",
                r#"{"name":7}"#,
                "proto: (line 1:9): invalid value for string field name: 7",
            ),
        ] {
            assert_eq!(error_of(path, json), error, "{json}");
        }
        let error =
            to_protobuf("/etcdserverpb.Auth/UserAdd", b"{\"name\":\"\xff\"}").expect_err("no text");
        assert!(error.message().ends_with("invalid UTF-8"), "{error}");
    }
}
