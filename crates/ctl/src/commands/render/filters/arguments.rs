//! Checks and converts the arguments of filters.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use minijinja::{
    Error, ErrorKind, State, Value, filters,
    value::{Kwargs, Object, ObjectRepr, ValueKind},
};

/// A stored value or name that is not UTF-8. Only `b64encode` can use it.
#[derive(Debug)]
pub struct Binary {
    pub bytes: Vec<u8>,
    /// The error for using it as text.
    pub message: String,
    /// Receives the message if the engine converts the value to text, which cannot fail there.
    pub misuse: Arc<OnceLock<String>>,
}

impl Object for Binary {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn render(self: &Arc<Self>, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        _ = self.misuse.set(self.message.clone());
        Ok(())
    }
}

/// Returns an error that is shown without a prefix.
pub fn failed(message: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// Fails if a value is or contains an undefined one. The error is the engine's own, which names the
/// undefined expression.
pub fn require_defined(state: &State, value: &Value) -> Result<(), Error> {
    let mut pending = vec![value.clone()];
    while let Some(value) = pending.pop() {
        match value.kind() {
            ValueKind::Undefined => {
                filters::int(
                    state,
                    &value,
                    None,
                    None,
                    Kwargs::from_iter::<[(&str, Value); 0]>([]),
                )?;
            }
            ValueKind::Seq | ValueKind::Iterable => pending.extend(value.try_iter()?),
            ValueKind::Map => {
                pending.extend(value.try_iter()?.filter_map(|name| value.get_item(&name).ok()));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the arguments for the parameters `names`. As in Python, each can be given by position or
/// by name.
pub fn bind<const N: usize>(
    state: &State,
    names: [&str; N],
    positional: &[Value],
    named: &Kwargs,
) -> Result<[Option<Value>; N], Error> {
    if positional.len() > N {
        return Err(ErrorKind::TooManyArguments.into());
    }
    let mut arguments = std::array::from_fn(|index| positional.get(index).cloned());
    for (name, argument) in names.into_iter().zip(&mut arguments) {
        if named.has(name) && argument.replace(named.get::<Value>(name)?).is_some() {
            return Err(failed(format!("the argument {name} is given twice")));
        }
        if let Some(value) = argument {
            require_defined(state, value)?;
        }
    }
    named.assert_all_used()?;
    Ok(arguments)
}

/// Returns whether an optional argument is given and true.
pub fn is_set(argument: Option<Value>) -> bool {
    argument.is_some_and(|value| value.is_true())
}

/// Returns the input of a filter as text.
pub fn text_of(state: &State, value: &Value) -> Result<String, Error> {
    require_defined(state, value)?;
    match value.downcast_object_ref::<Binary>() {
        Some(binary) => Err(failed(binary.message.clone())),
        None => Ok(value.to_string()),
    }
}

/// Interprets a string as Ansible's `bool` does. Returns `None` if it is no boolean.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" | "t" | "y" => Some(true),
        "false" | "no" | "off" | "0" | "f" | "n" | "" => Some(false),
        _ => None,
    }
}

/// Fails for a string that means false, but that Jinja treats as true.
pub fn check_condition(value: &Value) -> Result<(), Error> {
    match value.as_str() {
        Some(text) if !text.trim().is_empty() && parse_bool(text) == Some(false) => {
            Err(failed(format!(
                "the string {text:?} would count as true in a condition; add | bool, or compare it \
                 with != \"\""
            )))
        }
        _ => Ok(()),
    }
}

/// Returns a copy in which the keys of all maps are sorted.
pub fn with_sorted_keys(value: &Value) -> Value {
    match (value.kind(), value.try_iter()) {
        (ValueKind::Seq | ValueKind::Iterable, Ok(items)) => {
            items.map(|item| with_sorted_keys(&item)).collect()
        }
        (ValueKind::Map, Ok(keys)) => {
            let mut keys: Vec<Value> = keys.collect();
            keys.sort();
            Value::from_pairs(keys.into_iter().map(|key| {
                let item = with_sorted_keys(&value.get_item(&key).unwrap_or_default());
                (key, item)
            }))
        }
        _ => value.clone(),
    }
}
