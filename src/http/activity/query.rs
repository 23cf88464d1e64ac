//! Parses the query parameters of `/clients`, `/usage` and `/watchers`.

use std::{collections::BTreeMap, str::FromStr, time::Duration};

use bytes::Bytes;
use callboard_common::activity::{ClientOrder, UsageOrder, encode_key};
use percent_encoding::percent_decode_str;

use crate::{
    command::{KeyRange, prefix_range_end},
    http::long_poll::parse_seconds_or_duration,
    service::{
        load::usage::{DEPTH_DEFAULT, UsageQuery},
        watchers::lag::{LagQuery, Position},
    },
    types::Revision,
};

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 10_000;
/// The number of clients or prefixes that can be skipped. The pages before are sorted too.
const OFFSET_MAX: usize = 1_000_000;
const DEPTH_MAX: usize = 256;

/// A parameter is unknown or has an invalid value.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error("unknown parameter {0:?}")]
    Unknown(String),
    #[error("parameter {0} must be {1}")]
    Invalid(&'static str, String),
}

/// The parameters of `/clients`.
pub struct ClientsQuery {
    pub order: ClientOrder,
    pub offset: usize,
    pub limit: usize,
}

/// The parameters that have not been read yet.
struct Parameters<'a>(BTreeMap<&'a str, Vec<u8>>);

impl<'a> Parameters<'a> {
    fn new(query: &'a str) -> Parameters<'a> {
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let decode = |value: &str| percent_decode_str(&value.replace('+', " ")).collect();
        Parameters(pairs.map(|(name, value)| (name, decode(value))).collect())
    }

    fn take<T>(
        &mut self,
        name: &'static str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, QueryError> {
        let Some(value) = self.0.remove(name) else { return Ok(None) };
        let parsed = std::str::from_utf8(&value).ok().and_then(parse);
        parsed.map(Some).ok_or_else(|| QueryError::Invalid(name, expected.to_owned()))
    }

    fn count(
        &mut self,
        name: &'static str,
        min: usize,
        max: usize,
    ) -> Result<Option<usize>, QueryError> {
        let expected = format!("a number from {min} to {max}");
        self.take(name, &expected, |text| number(text).filter(|it| (min..=max).contains(it)))
    }

    fn limit(&mut self) -> Result<usize, QueryError> {
        Ok(self.count("limit", 1, LIMIT_MAX)?.unwrap_or(LIMIT_DEFAULT))
    }

    /// Reads `sort`, whose default is the first of `names`.
    fn order<T: Copy>(&mut self, names: &[(&str, T)]) -> Result<T, QueryError> {
        let expected = names.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
        let find = |text: &str| names.iter().find(|(name, _)| *name == text).map(|it| it.1);
        Ok(self.take("sort", &format!("one of {expected}"), find)?.unwrap_or(names[0].1))
    }

    fn finish<T>(self, query: T) -> Result<T, QueryError> {
        self.0.into_keys().next().map_or(Ok(query), |name| Err(QueryError::Unknown(name.into())))
    }
}

fn number<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

/// Parses the query of `/clients`.
pub fn clients(query: &str) -> Result<ClientsQuery, QueryError> {
    let mut parameters = Parameters::new(query);
    let query = ClientsQuery {
        order: parameters.order(&ClientOrder::NAMES)?,
        offset: parameters.count("after", 0, OFFSET_MAX)?.unwrap_or(0),
        limit: parameters.limit()?,
    };
    parameters.finish(query)
}

/// Parses the query of `/usage`.
pub fn usage(query: &str) -> Result<UsageQuery, QueryError> {
    let mut parameters = Parameters::new(query);
    let query = UsageQuery {
        prefix: parameters.0.remove("prefix").unwrap_or_default(),
        depth: parameters.count("depth", 1, DEPTH_MAX)?.unwrap_or(DEPTH_DEFAULT),
        order: parameters.order(&UsageOrder::NAMES)?,
        offset: parameters.count("after", 0, OFFSET_MAX)?.unwrap_or(0),
        limit: parameters.limit()?,
    };
    parameters.finish(query)
}

/// Parses the query of `/watchers`. Also returns the `revision` parameter, without which the
/// query's revision is 0.
pub fn watchers(query: &str) -> Result<(LagQuery, Option<Revision>), QueryError> {
    let mut parameters = Parameters::new(query);
    let keys = match (parameters.0.remove("key"), parameters.0.remove("prefix")) {
        (Some(key), None) if !key.is_empty() => KeyRange::one(key),
        (Some(_), _) => return Err(QueryError::Invalid("key", "a key, without prefix".to_owned())),
        (None, prefix) => {
            let prefix = prefix.unwrap_or_default();
            KeyRange { range_end: prefix_range_end(&prefix).into(), key: Bytes::from(prefix) }
        }
    };
    let revision = parameters.take("revision", "a revision", number)?.map(Revision);
    let duration = |text: &str| parse_seconds_or_duration(text.as_bytes());
    let query = LagQuery {
        keys,
        revision: revision.unwrap_or_default(),
        changed_after: parameters.take("changed_after", "a revision", number)?.map(Revision),
        disconnected_within: parameters
            .take("disconnected_within", "a duration", duration)?
            .unwrap_or(Duration::ZERO),
        after: parameters.take("after", "the next field of the previous page", parse_position)?,
        limit: parameters.limit()?,
    };
    parameters.finish((query, revision))
}

/// Encodes a query for [`watchers`].
pub fn encode_watchers(query: &LagQuery) -> String {
    let LagQuery { keys, revision, changed_after, disconnected_within, after, limit } = query;
    let name = if keys.is_one() { "key" } else { "prefix" };
    let (key, millis) = (encode_key(&keys.key), disconnected_within.as_millis());
    let parameters = [
        Some(format!(
            "{name}={key}&revision={revision}&disconnected_within={millis}ms&limit={limit}"
        )),
        changed_after.map(|revision| format!("changed_after={revision}")),
        after.map(|position| format!("after={}", encode_position(position))),
    ];
    parameters.into_iter().flatten().collect::<Vec<_>>().join("&")
}

/// Encodes the `after` parameter of `/watchers`.
pub fn encode_position((is_current, member, id): Position) -> String {
    format!("{}-{member:x}-{id}", u8::from(is_current))
}

fn parse_position(text: &str) -> Option<Position> {
    let (is_current, rest) = text.split_once('-')?;
    let (member, id) = rest.split_once('-')?;
    Some((is_current != "0", u64::from_str_radix(member, 16).ok()?, number(id)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_for_watchers_survives_encoding() {
        let queries = [
            "prefix=&revision=7&disconnected_within=0ms&limit=100",
            "key=/a%20%FF%2B&revision=7&disconnected_within=1500ms&limit=5&changed_after=6&after=1-ab-3",
        ];
        for query in queries {
            assert_eq!(encode_watchers(&watchers(query).unwrap().0), query);
        }
    }

    #[test]
    fn invalid_parameters_are_named() {
        let errors = [
            (clients("limit=0").err(), "parameter limit must be a number from 1 to 10000"),
            (usage("sort=x").err(), "parameter sort must be one of writes, size, keys, history"),
            (watchers("key=a&prefix=b").err(), "parameter key must be a key, without prefix"),
            (watchers("prefx=/a").err(), "unknown parameter \"prefx\""),
        ];
        for (error, expected) in errors {
            assert_eq!(error.unwrap().to_string(), expected);
        }
    }
}
