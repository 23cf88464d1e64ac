//! Serializers for fields whose Protobuf JSON mapping differs from serde's default. `build.rs`
//! references these functions in the generated messages.

use std::fmt::Display;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Serializer, ser::Error};

/// The names and numbers of the values of each enum.
const ENUMS: &[&[(&str, i32)]] = include!(concat!(env!("OUT_DIR"), "/enums.rs"));

pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Writes a 64-bit number as a string, because JavaScript would round it.
pub fn quoted<S: Serializer>(number: &impl Display, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(number)
}

pub fn quoted_list<S: Serializer>(numbers: &[impl Display], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(numbers.iter().map(ToString::to_string))
}

pub fn base64<S: Serializer>(bytes: &Bytes, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&STANDARD.encode(bytes))
}

pub fn base64_list<S: Serializer>(list: &[Bytes], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(list.iter().map(|bytes| STANDARD.encode(bytes)))
}

/// Writes a value of the enum at `INDEX` of [`ENUMS`]. Fails if it has no name.
pub fn enum_name<const INDEX: usize, S: Serializer>(
    number: &i32,
    out: S,
) -> Result<S::Ok, S::Error> {
    out.serialize_str(name_in(INDEX, *number)?)
}

pub fn enum_name_list<const INDEX: usize, S: Serializer>(
    numbers: &[i32],
    out: S,
) -> Result<S::Ok, S::Error> {
    let names = numbers.iter().map(|number| name_in(INDEX, *number));
    out.collect_seq(names.collect::<Result<Vec<_>, _>>()?)
}

fn name_in<E: Error>(index: usize, number: i32) -> Result<&'static str, E> {
    let found = ENUMS[index].iter().find(|value| value.1 == number);
    found.map(|value| value.0).ok_or_else(|| E::custom(format!("no enum value {number}")))
}

#[cfg(test)]
mod tests {
    use serde_json::to_string;

    use crate::http::v3::pb::etcdserverpb::{
        AlarmMember, Compare, LeaseTimeToLiveResponse, WatchCreateRequest, compare::TargetUnion,
    };

    #[test]
    fn each_kind_of_field_has_its_form() {
        let lease =
            LeaseTimeToLiveResponse { ttl: -1, keys: vec!["k".into()], ..Default::default() };
        assert_eq!(to_string(&lease).unwrap(), r#"{"TTL":"-1","keys":["aw=="]}"#);
        let watch =
            WatchCreateRequest { key: "k".into(), filters: vec![0, 1], ..Default::default() };
        assert_eq!(to_string(&watch).unwrap(), r#"{"key":"aw==","filters":["NOPUT","NODELETE"]}"#);
        let target_union = Some(TargetUnion::ModRevision(0));
        let compare = Compare { target: 2, target_union, ..Default::default() };
        assert_eq!(to_string(&compare).unwrap(), r#"{"target":"MOD","mod_revision":"0"}"#);
        assert_eq!(to_string(&Compare::default()).unwrap(), "{}");
        assert!(to_string(&AlarmMember { member_id: 1, alarm: 9 }).is_err());
    }
}
