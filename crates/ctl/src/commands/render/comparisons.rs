//! Rejects comparisons of a string with a number or a boolean, which are a mistake because stored
//! values are always strings. The engine would order them by their types, and find them unequal.

use std::cmp::Ordering;

use minijinja::{Environment, Error, State, Value, value::ValueKind};

use super::filters::{failed, parse_bool, require_defined};

/// The function that replaces a comparison in the source. Its second argument is the operator.
pub const FUNCTION: &str = "_compare";
/// Each operator, followed by the other names of its test.
const TESTS: [&[&str]; 6] = [
    &["==", "eq", "equalto"],
    &["!=", "ne"],
    &["<", "lt", "lessthan"],
    &["<=", "le"],
    &[">", "gt", "greaterthan"],
    &[">=", "ge"],
];

/// Adds the function, and replaces the tests that compare.
pub fn add_to(environment: &mut Environment<'_>) {
    environment.add_function(FUNCTION, compare);
    for names in TESTS {
        for &name in names {
            environment.add_test(name, move |state: &State, left: &Value, right: &Value| {
                compare(state, left, names[0], right)
            });
        }
    }
}

fn compare(state: &State, left: &Value, operator: &str, right: &Value) -> Result<bool, Error> {
    for (operand, other) in [(left, right), (right, left)] {
        if operand.is_undefined() {
            require_defined(state, operand)?;
        }
        if let Some(text) = operand.as_str() {
            check_types(text, operator, other)?;
        }
    }
    let order = left.partial_cmp(right);
    Ok(match operator {
        "==" => left == right,
        "!=" => left != right,
        "<" => order.is_some_and(Ordering::is_lt),
        "<=" => order.is_some_and(Ordering::is_le),
        ">" => order.is_some_and(Ordering::is_gt),
        _ => order.is_some_and(Ordering::is_ge),
    })
}

/// Fails if `text` is ordered against another type, as Jinja2 does, or if only its type makes it unequal.
fn check_types(text: &str, operator: &str, other: &Value) -> Result<(), Error> {
    let (filter, converted) = match other.kind() {
        ValueKind::Number => {
            let filter = if other.is_integer() { "int" } else { "float" };
            (filter, text.trim().parse::<f64>().ok().map(Value::from))
        }
        ValueKind::Bool if text.trim().is_empty() => ("bool", None),
        ValueKind::Bool => ("bool", parse_bool(text).map(Value::from)),
        _ => return Ok(()),
    };
    if matches!(operator, "==" | "!=") && converted.as_ref() != Some(other) {
        return Ok(());
    }
    Err(failed(format!(
        "cannot compare the string {text:?} with {other}; add | {filter} to the string"
    )))
}
