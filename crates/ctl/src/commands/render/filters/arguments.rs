//! Checks and converts the arguments of filters.

use minijinja::{
    Error, ErrorKind, State, Value, filters,
    value::{Kwargs, ValueKind},
};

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
            ValueKind::Seq => pending.extend(value.try_iter()?),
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
    if value.kind() == ValueKind::Bytes {
        return Err(failed("the value is not UTF-8 text; b64encode accepts it".to_owned()));
    }
    Ok(value.to_string())
}
