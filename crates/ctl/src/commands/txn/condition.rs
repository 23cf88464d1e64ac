//! Parses transaction conditions entered by the user.

use callboard_client::{
    error::CommandError,
    input::{arguments::parse_number, quoting::unquote},
    rpc::api::etcdserverpb::{
        Compare,
        compare::{CompareResult, CompareTarget, TargetUnion},
    },
};
use callboard_common::quoting::go_quoted;

/// The parts of a condition that could be parsed.
#[derive(Default)]
struct Parts {
    target: String,
    key: Vec<u8>,
    operator: String,
    value: Vec<u8>,
}

/// Parses a condition such as `version("key") = "0"`. With `is_strict`, the quotes and spaces that
/// etcdctl requires are mandatory.
pub fn parse(line: &[u8], is_strict: bool) -> Result<Compare, CommandError> {
    const HINT: &str = "a condition looks like this: version(\"key\") = \"0\"";
    let shown = String::from_utf8_lossy(line);
    let malformed = |details: &str| {
        CommandError::input(format!("malformed comparison: {shown}{details}")).with_hint(HINT)
    };
    if !line.contains(&b'(') {
        return Err(malformed(""));
    }
    let mut parts = Parts::default();
    let is_complete = parts.read(line, is_strict).is_some();
    let Parts { target, key, operator, value } = parts;
    if !is_complete {
        let (key, value) = (go_quoted(&key), go_quoted(&value));
        return Err(malformed(&format!("; got {target}({key}) {operator} {value}")));
    }
    let result = match operator.as_str() {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(malformed(&format!(" (unknown operator {operator}, allowed: = != > <)"))),
    };
    let number = |radix| {
        parse_number(&String::from_utf8_lossy(&value), radix).map_err(|_| {
            let message = format!("invalid txn compare request: {shown}");
            CommandError::input(message)
                .with_hint(format!("{target} must be compared with a number"))
        })
    };
    let lease = || number(16).or_else(|error| if is_strict { Err(error) } else { number(10) });
    let (target, union) = match target.as_str() {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(lease()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        _ => return Err(malformed(&format!(" (unknown target {target})"))),
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(union),
        ..Compare::default()
    })
}

impl Parts {
    /// Reads the parts from left to right. `None` if one of them is missing or malformed.
    fn read(&mut self, line: &[u8], is_strict: bool) -> Option<()> {
        let needs_quotes = |text: &[u8]| is_strict || text.starts_with(b"\"");
        let (target, rest) = split(line, |byte| byte == b'(')?;
        self.target = String::from_utf8_lossy(target).into_owned();
        let rest = rest[1..].trim_ascii_start();
        let rest = if needs_quotes(rest) {
            let (key, rest) = unquote(rest).ok()?;
            self.key = key;
            rest
        } else {
            let (key, rest) = split(rest, |byte| byte == b')')?;
            self.key = key.trim_ascii_end().to_vec();
            rest
        };
        let rest = rest.strip_prefix(b")")?;
        if is_strict && !rest.first()?.is_ascii_whitespace() {
            return None;
        }
        let rest = rest.trim_ascii_start();
        let is_after_operator = |byte: u8| {
            if is_strict { byte.is_ascii_whitespace() } else { !b"=!<>".contains(&byte) }
        };
        let (operator, rest) = split(rest, is_after_operator).unwrap_or((rest, b""));
        self.operator = String::from_utf8_lossy(operator).into_owned();
        let rest = rest.trim_ascii();
        self.value = if needs_quotes(rest) { unquote(rest).ok()?.0 } else { rest.to_vec() };
        (!rest.is_empty()).then_some(())
    }
}

/// Splits before the first byte for which `is_end` is true.
fn split(text: &[u8], is_end: impl Fn(u8) -> bool) -> Option<(&[u8], &[u8])> {
    let end = text.iter().position(|&byte| is_end(byte))?;
    Some(text.split_at(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(target: CompareTarget, result: CompareResult, union: TargetUnion) -> Compare {
        Compare {
            result: result.into(),
            target: target.into(),
            key: "a b".into(),
            target_union: Some(union),
            ..Compare::default()
        }
    }

    #[test]
    fn conditions_need_quotes_only_for_etcdctl() {
        let version =
            compare(CompareTarget::Version, CompareResult::Equal, TargetUnion::Version(7));
        let value = compare(
            CompareTarget::Value,
            CompareResult::NotEqual,
            TargetUnion::Value("x\n".into()),
        );
        let lease = compare(CompareTarget::Lease, CompareResult::Greater, TargetUnion::Lease(31));
        for (line, expected, is_etcdctl_syntax) in [
            (r#"ver("a b") = "7""#, &version, true),
            (r#"version(  "a b")   = "7" and more"#, &version, true),
            (r#"val("\x61 b") != "x\n""#, &value, true),
            (r#"lease("a b") > "1f""#, &lease, true),
            (r#"version("a b")="7""#, &version, false),
            ("version(a b) = 7", &version, false),
            ("lease(a b)>1f", &lease, false),
        ] {
            assert_eq!(parse(line.as_bytes(), false).unwrap(), *expected, "{line}");
            assert_eq!(parse(line.as_bytes(), true).is_ok(), is_etcdctl_syntax, "{line}");
        }
    }

    #[test]
    fn malformed_conditions_are_rejected_in_the_words_of_etcdctl() {
        for (line, message) in [
            ("version", "malformed comparison: version"),
            ("version(a) = 7", r#"malformed comparison: version(a) = 7; got version("")  """#),
            (
                r#"version("a") = 7"#,
                r#"malformed comparison: version("a") = 7; got version("a") = """#,
            ),
            (
                r#"size("a") = "7""#,
                r#"malformed comparison: size("a") = "7" (unknown target size)"#,
            ),
            (r#"mod("a") = "x""#, r#"invalid txn compare request: mod("a") = "x""#),
        ] {
            let error = parse(line.as_bytes(), true).unwrap_err();
            assert_eq!((error.status as u8, error.message.as_str()), (3, message));
        }
        for line in ["version(a)", "version(a) =", "version(a = 7", "version(a) >= 7", "mod(a) 7"] {
            assert!(parse(line.as_bytes(), false).is_err(), "{line}");
        }
    }
}
