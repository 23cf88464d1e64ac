//! The template filters that convert stored values, which are always strings. Those that Jinja lacks
//! have Ansible's names and arguments.

mod arguments;
mod builtins;
mod encodings;
mod patterns;
mod regex;
mod yaml;

use callboard_common::text::BYTE_ORDER_MARK;
use minijinja::{
    Environment, Error, ErrorKind, State, Value, escape_formatter, filters, value::Kwargs,
};
use minijinja_contrib::pycompat;

pub use self::arguments::{Binary, check_condition, failed, parse_bool, require_defined};

/// The method that returns its receiver, unless that is undefined.
pub const SLICE_METHOD: &str = "_sliced";

/// Adds the filters, and Python's string and dictionary methods.
pub fn add_to(environment: &mut Environment<'_>) {
    minijinja_contrib::add_to_environment(environment);
    environment.set_unknown_method_callback(|state, value, method, arguments| {
        if method == SLICE_METHOD {
            if value.is_undefined() {
                require_defined(state, value)?;
            }
            return Ok(value.clone());
        }
        // The default of `get` may be undefined, like the one that it replaces.
        if method != "get" {
            arguments.iter().try_for_each(|argument| require_defined(state, argument))?;
        }
        pycompat::unknown_method_callback(state, value, method, arguments)
    });
    environment.set_formatter(|output, state, value| {
        require_defined(state, value)?;
        escape_formatter(output, state, value)
    });
    builtins::add_to(environment);
    encodings::add_to(environment);
    regex::add_to(environment);
    yaml::add_to(environment);
    environment.add_filter("bool", to_bool);
    environment.add_filter("from_json", |text: String| {
        serde_json::from_str::<Value>(text.trim_start_matches(BYTE_ORDER_MARK))
            .map_err(|error| failed(format!("from_json: {error}")))
    });
    // A value that was stored with `echo` ends with a newline, which the built-in versions reject.
    environment.add_filter(
        "int",
        |state: &State,
         value: &Value,
         default: Option<Value>,
         base: Option<u32>,
         options: Kwargs| {
            to_number(value, |value| filters::int(state, value, default, base, options))
        },
    );
    environment.add_filter(
        "float",
        |state: &State, value: &Value, default: Option<Value>, options: Kwargs| {
            to_number(value, |value| filters::float(state, value, default, options))
        },
    );
}

/// Converts a value to a number, ignoring surrounding whitespace.
fn to_number(
    value: &Value,
    convert: impl FnOnce(&Value) -> Result<Value, Error>,
) -> Result<Value, Error> {
    let Some(text) = value.as_str() else { return convert(value) };
    convert(&text.trim().into()).map_err(|error| match error.kind() {
        ErrorKind::InvalidOperation => failed(format!("{text:?} is not a number")),
        _ => error,
    })
}

/// Interprets a string as Ansible does. In Jinja, every string but the empty one is true.
fn to_bool(state: &State, value: &Value) -> Result<bool, Error> {
    require_defined(state, value)?;
    let Some(text) = value.as_str() else { return Ok(value.is_true()) };
    parse_bool(text).ok_or_else(|| {
        failed(format!("bool: expected true, false, yes, no, on, off, 1 or 0, not {text:?}"))
    })
}
