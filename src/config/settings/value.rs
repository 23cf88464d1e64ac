//! Converts the text of an option to the type of its field.

use std::{path::PathBuf, time::Duration};

use callboard_common::go_values::{parse_bool, parse_i64, parse_limit, parse_u64};

use super::{Kind, by_name};
use crate::config::Url;

/// Returns the value of the option `name`, whose `text` has passed [`super::Setting::check`].
pub fn parse<T: Value>(name: &str, text: &str) -> T {
    let setting = by_name(name).expect("the option is in the table");
    let is_zero = match setting.kind {
        Kind::Count(..) => parse_u64(text) == Some(0),
        Kind::Duration => parse_limit(text) == Some(Duration::ZERO),
        _ => text.is_empty(),
    };
    let text = if is_zero && setting.is_zero_default { setting.default } else { text };
    T::parse(setting.kind, text).expect("the type fits the kind of the option")
}

/// A type that an option can have.
pub trait Value: Sized {
    /// Returns `None` if `text` is not a value of this type.
    fn parse(kind: Kind, text: &str) -> Option<Self>;
}

/// An enum with a variant for each word of a [`Kind::Choice`].
pub trait Choice: clap::ValueEnum {}

impl<T: Choice> Value for T {
    fn parse(_: Kind, text: &str) -> Option<T> {
        T::from_str(text, false).ok()
    }
}

impl Value for bool {
    fn parse(_: Kind, text: &str) -> Option<bool> {
        parse_bool(text)
    }
}

impl Value for i64 {
    fn parse(_: Kind, text: &str) -> Option<i64> {
        parse_i64(text)
    }
}

impl Value for u64 {
    fn parse(_: Kind, text: &str) -> Option<u64> {
        parse_u64(text)
    }
}

impl Value for u32 {
    fn parse(_: Kind, text: &str) -> Option<u32> {
        Some(parse_u64(text)?.try_into().unwrap_or(u32::MAX))
    }
}

impl Value for usize {
    fn parse(_: Kind, text: &str) -> Option<usize> {
        Some(parse_u64(text)?.try_into().unwrap_or(usize::MAX))
    }
}

/// An option that is a plain number counts milliseconds.
impl Value for Duration {
    fn parse(kind: Kind, text: &str) -> Option<Duration> {
        match kind {
            Kind::Count(..) => parse_u64(text).map(Duration::from_millis),
            _ => parse_limit(text),
        }
    }
}

impl Value for String {
    fn parse(_: Kind, text: &str) -> Option<String> {
        Some(text.to_owned())
    }
}

impl Value for PathBuf {
    fn parse(_: Kind, text: &str) -> Option<PathBuf> {
        Some(text.into())
    }
}

impl Value for Vec<String> {
    fn parse(_: Kind, text: &str) -> Option<Vec<String>> {
        Some(text.split_terminator(',').map(str::to_owned).collect())
    }
}

impl Value for Vec<Url> {
    fn parse(_: Kind, text: &str) -> Option<Vec<Url>> {
        if text.is_empty() { Some(Vec::new()) } else { Url::parse_list(text).ok() }
    }
}

/// `None` stands for 0 or an empty value.
impl<T: Value + Default + PartialEq> Value for Option<T> {
    fn parse(kind: Kind, text: &str) -> Option<Option<T>> {
        T::parse(kind, text).map(|value| (value != T::default()).then_some(value))
    }
}
