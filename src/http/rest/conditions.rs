//! `If-Match` and `If-None-Match`. A key's entity tag is its mod revision, in quotes. For a write,
//! the conditions become comparisons in its transaction, so the check and the write are atomic.

use actix_http::header::{self, HeaderMap, HeaderName};
use bytes::Bytes;

use super::{RestError, folder::FolderTag};
use crate::{
    command::{CompareResult, CompareTarget, KeyRange, V3Compare},
    http::{caching, stale},
    types::Revision,
};

/// A revision that matches no key. Represents tags that are not revisions.
const NEVER: i64 = -1;
/// Represents the tag `"0"`, which matches no key either. A long poll reads it as "does not exist".
const ABSENT: i64 = -2;
/// Maximum number of tags in one header.
const TAGS_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    if_match: Option<EntityTags>,
    if_none_match: Option<EntityTags>,
    /// The tags of folders in `If-None-Match`.
    pub(super) folder_tags: Vec<FolderTag>,
    /// The revision at which the client has seen that the key does not exist, from the tag `0@REVISION`.
    pub(super) absent_at: Option<Revision>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum EntityTags {
    /// `*`: any existing key.
    Any,
    /// Keys last modified at one of these revisions.
    Revisions(Vec<i64>),
}

impl EntityTags {
    fn matches(&self, revision: Option<i64>) -> bool {
        match (self, revision) {
            (_, None) => false,
            (EntityTags::Any, Some(_)) => true,
            (EntityTags::Revisions(tags), Some(revision)) => tags.contains(&revision),
        }
    }
}

impl Conditions {
    pub fn parse(headers: &HeaderMap) -> Result<Conditions, RestError> {
        // Weak tags never match in `If-Match`: the client's copy was modified in transit.
        let if_match = parse_tags(headers, &header::IF_MATCH, false)?;
        if !headers.contains_key(header::IF_NONE_MATCH) {
            return Ok(Conditions { if_match, ..Conditions::default() });
        }
        Ok(Conditions {
            if_match,
            if_none_match: parse_tags(headers, &header::IF_NONE_MATCH, true)?,
            folder_tags: none_match_tags(headers).filter_map(FolderTag::parse).collect(),
            absent_at: none_match_tags(headers).filter_map(absent_at).max(),
        })
    }

    /// Replaces `If-None-Match` with the parameter `tag`, if there is one.
    pub(super) fn with_tag(mut self, tag: Option<&str>) -> Conditions {
        if let Some(tag) = tag.map(caching::bare_tag) {
            self.absent_at = absent_at(tag.as_bytes());
            self.if_none_match = Some(EntityTags::Revisions(vec![revision(tag.as_bytes())]));
            self.folder_tags = FolderTag::parse(tag.as_bytes()).into_iter().collect();
        }
        self
    }

    /// Whether the request has no conditions.
    pub fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Whether a key with this revision satisfies `If-Match`. `None` means the key does not exist.
    pub fn matches(&self, revision: Option<i64>) -> bool {
        self.if_match.as_ref().is_none_or(|tags| tags.matches(revision))
    }

    /// Whether `If-None-Match` matches this revision, meaning the client's copy is current.
    pub fn is_not_modified(&self, revision: i64) -> bool {
        self.if_none_match.as_ref().is_some_and(|tags| tags.matches(Some(revision)))
    }

    /// Whether `If-None-Match` is the only condition.
    pub fn is_only_none_match(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_some()
    }

    /// Whether `If-None-Match` describes the key's state. `None` means the key does not exist.
    pub fn is_known_state(&self, revision: Option<i64>) -> bool {
        match (revision, &self.if_none_match) {
            (Some(revision), _) => self.is_not_modified(revision),
            (None, Some(EntityTags::Revisions(tags))) => tags.contains(&ABSENT),
            (None, _) => false,
        }
    }

    /// Returns the oldest revision in `If-None-Match`, which is negative if a tag is not a revision.
    /// Returns `None` unless the header has tags.
    pub fn oldest_known(&self) -> Option<i64> {
        let Some(EntityTags::Revisions(tags)) = &self.if_none_match else { return None };
        tags.iter().copied().min()
    }

    /// Returns a revision in `If-None-Match` that is newer than `revision`.
    pub fn known_after(&self, revision: i64) -> Option<i64> {
        let Some(EntityTags::Revisions(tags)) = &self.if_none_match else { return None };
        tags.iter().copied().find(|&tag| tag > revision)
    }

    /// Whether a key with this revision may be written. `None` means the key does not exist.
    pub fn permit_write(&self, revision: Option<i64>) -> bool {
        self.matches(revision) && !revision.is_some_and(|revision| self.is_not_modified(revision))
    }

    /// Whether the request can be a heartbeat for a key that was written after `revision`. One with
    /// `If-None-Match` competes for the key, and must not keep it alive.
    pub fn may_match_write_after(&self, revision: i64) -> bool {
        self.if_none_match.is_none() && self.newest_match().is_none_or(|tag| tag > revision)
    }

    /// Returns the newest revision in `If-Match`, if any.
    pub fn newest_match(&self) -> Option<i64> {
        match &self.if_match {
            Some(EntityTags::Revisions(tags)) => tags.iter().copied().max(),
            _ => None,
        }
    }

    /// Whether `If-Match` lists this revision.
    pub fn has_revision(&self, revision: i64) -> bool {
        matches!(&self.if_match, Some(EntityTags::Revisions(tags)) if tags.contains(&revision))
    }

    /// Returns the comparisons for a write. A transaction can compare against only one of the
    /// revisions in `If-Match`, given as `expected`.
    pub fn compares(&self, key: &Bytes, expected: Option<i64>) -> Vec<V3Compare> {
        // The mod revision of a key that does not exist is 0.
        let compare = |result, revision| V3Compare {
            keys: KeyRange::one(key.clone()),
            result,
            target: CompareTarget::Mod(revision),
        };
        let mut compares = Vec::new();
        match &self.if_match {
            None => {}
            Some(EntityTags::Any) => compares.push(compare(CompareResult::Greater, 0)),
            Some(EntityTags::Revisions(_)) => {
                compares.push(compare(CompareResult::Equal, expected.unwrap_or(NEVER)));
            }
        }
        match &self.if_none_match {
            None => {}
            Some(EntityTags::Any) => compares.push(compare(CompareResult::Equal, 0)),
            Some(EntityTags::Revisions(tags)) => {
                compares.extend(tags.iter().map(|tag| compare(CompareResult::NotEqual, *tag)));
            }
        }
        compares
    }
}

fn parse_tags(
    headers: &HeaderMap,
    name: &HeaderName,
    allow_weak: bool,
) -> Result<Option<EntityTags>, RestError> {
    let malformed =
        || RestError::bad(format!("{name} must be * or entity tags in quotes, such as \"7\""));
    let mut revisions = Vec::new();
    let mut any = false;
    for value in headers.get_all(name) {
        let mut text = value.as_bytes().trim_ascii();
        if text == b"*" {
            any = true;
            continue;
        }
        while let Some(tag) = next_tag(&mut text).map_err(|()| malformed())? {
            revisions.push(if tag.is_weak && !allow_weak { NEVER } else { revision(tag.text) });
        }
    }
    if revisions.len() > TAGS_MAX {
        return Err(RestError::bad(format!("{name} has more than {TAGS_MAX} entity tags")));
    }
    Ok(match (any, revisions.is_empty()) {
        (true, true) => Some(EntityTags::Any),
        (true, false) => return Err(malformed()),
        (false, false) => Some(EntityTags::Revisions(revisions)),
        (false, true) if headers.contains_key(name) => return Err(malformed()),
        (false, true) => None,
    })
}

/// Returns the texts of the tags in `If-None-Match`.
fn none_match_tags(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let tags = headers.get_all(header::IF_NONE_MATCH).flat_map(|value| {
        let mut list = value.as_bytes();
        std::iter::from_fn(move || next_tag(&mut list).ok()?)
    });
    tags.map(|tag| tag.text)
}

/// Returns the revision in a tag of the form `0@REVISION`.
fn absent_at(tag: &[u8]) -> Option<Revision> {
    let (tag, revision) = stale::split_tag(str::from_utf8(tag).ok()?);
    revision.filter(|_| tag == "0")
}

/// An entity tag.
struct Tag<'a> {
    is_weak: bool,
    /// The text between the quotes, which may contain commas.
    text: &'a [u8],
}

/// Consumes the next tag of a list, which may contain empty elements. Returns `None` at the end of
/// the list, or an error if it is malformed.
fn next_tag<'a>(list: &mut &'a [u8]) -> Result<Option<Tag<'a>>, ()> {
    while let [b',' | b' ' | b'\t', rest @ ..] = *list {
        *list = rest;
    }
    if list.is_empty() {
        return Ok(None);
    }
    let strong = list.strip_prefix(b"W/");
    let quoted = strong.unwrap_or(list).strip_prefix(b"\"").ok_or(())?;
    let end = quoted.iter().position(|&byte| byte == b'"').ok_or(())?;
    *list = quoted[end + 1..].trim_ascii_start();
    if !list.is_empty() && !list.starts_with(b",") {
        return Err(());
    }
    let text = caching::without_encoding(str::from_utf8(&quoted[..end]).unwrap_or_default());
    Ok(Some(Tag { is_weak: strong.is_some(), text: text.as_bytes() }))
}

/// Returns the revision in a tag, `ABSENT` or `NEVER`.
fn revision(tag: &[u8]) -> i64 {
    // Tags are compared as text, so `"07"` is not revision 7.
    let number = std::str::from_utf8(tag).ok().and_then(|tag| tag.parse().ok());
    match number.filter(|number: &i64| number.to_string().as_bytes() == tag) {
        Some(0) => ABSENT,
        Some(revision @ 1..) => revision,
        _ if absent_at(tag).is_some() => ABSENT,
        _ => NEVER,
    }
}

#[cfg(test)]
mod tests {
    use actix_http::header::HeaderValue;

    use super::*;

    /// Parses a header whose lines are separated by `|`.
    fn conditions(name: HeaderName, value: &str) -> Result<Conditions, RestError> {
        let mut headers = HeaderMap::new();
        for line in value.split('|') {
            headers.append(name.clone(), HeaderValue::from_bytes(line.as_bytes()).expect(line));
        }
        Conditions::parse(&headers)
    }

    #[test]
    fn tags_are_revisions() {
        for (value, if_match, if_none_match) in [
            (r#""7""#, vec![7], vec![7]),
            (r#"W/"7""#, vec![NEVER], vec![7]),
            (r#""7" , "8","#, vec![7, 8], vec![7, 8]),
            (r#""x""#, vec![NEVER], vec![NEVER]),
            (r#""07", "+7""#, vec![NEVER; 2], vec![NEVER; 2]),
            (r#""-1""#, vec![NEVER], vec![NEVER]),
            (r#""0""#, vec![ABSENT], vec![ABSENT]),
            (r#""99999999999999999999""#, vec![NEVER], vec![NEVER]),
            (r#""7,8""#, vec![NEVER], vec![NEVER]),
            (r#""a, b,c" ,, "7",W/"x,y""#, vec![NEVER, 7, NEVER], vec![NEVER, 7, NEVER]),
            (r#""7"|"8", "9"|,"#, vec![7, 8, 9], vec![7, 8, 9]),
            (r#""*", "ä", """#, vec![NEVER; 3], vec![NEVER; 3]),
        ] {
            let parsed = conditions(header::IF_MATCH, value).expect(value);
            assert_eq!(parsed.if_match, Some(EntityTags::Revisions(if_match)), "{value}");
            let parsed = conditions(header::IF_NONE_MATCH, value).expect(value);
            assert_eq!(parsed.if_none_match, Some(EntityTags::Revisions(if_none_match)), "{value}");
        }
        for value in [
            "7",
            "",
            ",",
            "\"7",
            "\"7\"8\"",
            "*, \"7\"",
            "w/\"7\"",
            "\"7\" \"8\"",
            "*|\"7\"",
            "W/",
            "\"7\",*",
            "\"7, 8",
        ] {
            conditions(header::IF_MATCH, value).expect_err(value);
        }
    }

    #[test]
    fn conditions_become_comparisons() {
        use CompareResult::{Equal, Greater, NotEqual};
        for (name, value, expected) in [
            (header::IF_MATCH, "*", vec![(Greater, 0)]),
            (header::IF_MATCH, "\"7\"", vec![(Equal, 7)]),
            (header::IF_NONE_MATCH, "*", vec![(Equal, 0)]),
            (header::IF_NONE_MATCH, "\"7\", \"8\"", vec![(NotEqual, 7), (NotEqual, 8)]),
        ] {
            let conditions = conditions(name, value).expect(value);
            let compares = conditions.compares(&"k".into(), conditions.newest_match());
            let got: Vec<_> = compares
                .iter()
                .map(|c| match c.target {
                    CompareTarget::Mod(revision) => (c.result, revision),
                    _ => panic!("{c:?}"),
                })
                .collect();
            assert_eq!(got, expected, "{value}");
        }
        let two = conditions(header::IF_MATCH, "\"8\", \"7\"").expect("tags");
        assert_eq!(two.newest_match(), Some(8));
        assert!(
            two.has_revision(7)
                && two.has_revision(8)
                && !two.has_revision(9)
                && !Conditions::default().has_revision(7)
        );
        assert!(two.matches(Some(8)) && !two.matches(Some(9)) && !two.matches(None));
        assert!(Conditions::default().is_empty() && Conditions::default().matches(None));
    }
}
