//! Restricts range requests to the keys that the user may read. A server denies a whole range if
//! the user lacks permission for any part of it.

use std::{fs, rc::Rc};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::{
        authpb::{Permission, permission},
        etcdserverpb::{AuthRoleGetRequest, AuthUserGetRequest, RangeRequest, RangeResponse},
    },
};
use callboard_common::tls::{identity_of, pem};

/// A half-open range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyRange {
    start: Bytes,
    end: End,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Unbounded,
}

impl KeyRange {
    /// Interprets a key and a range end as the v3 API does.
    fn new(key: &Bytes, range_end: &Bytes) -> KeyRange {
        let end = match &range_end[..] {
            [] => End::Before([&key[..], &[0]].concat().into()),
            [0] => End::Unbounded,
            _ => End::Before(range_end.clone()),
        };
        KeyRange { start: key.clone(), end }
    }

    fn intersection(&self, other: &KeyRange) -> Option<KeyRange> {
        let start = (&self.start).max(&other.start).clone();
        let end = (&self.end).min(&other.end).clone();
        (End::Before(start.clone()) < end).then_some(KeyRange { start, end })
    }

    fn range_end(&self) -> Bytes {
        match &self.end {
            End::Before(end) if end.strip_suffix(&[0]) == Some(&self.start[..]) => Bytes::new(),
            End::Before(end) => end.clone(),
            End::Unbounded => Bytes::from_static(&[0]),
        }
    }
}

/// The keys that requests are restricted to. The default is unrestricted.
#[derive(Clone, Debug, Default)]
pub struct ReadableKeys(Option<Rc<[KeyRange]>>);

impl ReadableKeys {
    /// Looks up the read permissions of the user, who is named by `--user` or by the client
    /// certificate. Returns `None` if they cannot be determined.
    pub async fn of_user(context: &Context) -> Option<ReadableKeys> {
        let name = if let Some(credentials) = context.client().await.ok()?.credentials() {
            credentials.name.clone()
        } else {
            let chain = pem::certificates(&fs::read(context.global.cert.as_ref()?).ok()?).ok()?;
            identity_of(chain.first()?)?.common_name?
        };
        let mut permissions = Vec::new();
        for role in context.call(AuthUserGetRequest { name }).await.ok()?.roles {
            // A user can have a role that does not exist.
            let role = context.call(AuthRoleGetRequest { role }).await;
            permissions.extend(role.into_iter().flat_map(|role| role.perm));
        }
        Some(ReadableKeys(Some(readable_ranges(&permissions).into())))
    }

    /// Whether any part of the range of `request` is readable.
    pub fn overlaps(&self, request: &RangeRequest) -> bool {
        let wanted = KeyRange::new(&request.key, &request.range_end);
        let overlaps = |range: &KeyRange| range.intersection(&wanted).is_some();
        self.0.as_ref().is_none_or(|ranges| ranges.iter().any(overlaps))
    }

    /// Sends a request, which must be in key order, as if only the readable keys existed.
    pub async fn read(
        &self,
        context: &Context,
        mut request: RangeRequest,
    ) -> Result<RangeResponse, CommandError> {
        let Some(ranges) = &self.0 else { return context.call(request).await };
        let wanted = KeyRange::new(&request.key, &request.range_end);
        let mut all = RangeResponse::default();
        for part in ranges.iter().filter_map(|range| range.intersection(&wanted)) {
            (request.range_end, request.key) = (part.range_end(), part.start);
            let response = context.call(request.clone()).await?;
            if request.revision <= 0 {
                request.revision = response.header.map_or(0, |header| header.revision);
            }
            if request.limit > 0 {
                request.limit -= response.kvs.len() as i64;
                request.count_only |= request.limit == 0;
            }
            all.header = all.header.or(response.header);
            all.count += response.count;
            all.kvs.extend(response.kvs);
        }
        all.more = !all.kvs.is_empty() && all.count > all.kvs.len() as i64;
        Ok(all)
    }
}

/// Returns the ranges that `permissions` allow reading, sorted and without overlaps.
fn readable_ranges(permissions: &[Permission]) -> Vec<KeyRange> {
    let readable = permissions.iter().filter(|it| it.perm_type() != permission::Type::Write);
    let mut ranges: Vec<_> = readable.map(|it| KeyRange::new(&it.key, &it.range_end)).collect();
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    ranges.dedup_by(|next, previous| {
        let overlaps = End::Before(next.start.clone()) < previous.end;
        if overlaps && next.end > previous.end {
            previous.end = next.end.clone();
        }
        overlaps
    });
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_permissions_are_merged() {
        use permission::Type::{Read, Readwrite, Write};
        let permissions = [
            (Read, "x", "\0"),
            (Read, "b", "d"),
            (Readwrite, "a", "c"),
            (Read, "b", ""),
            (Write, "d", "k"),
            (Read, "m", ""),
            (Read, "y", "z"),
        ];
        let permissions = permissions.map(|(access, key, end)| Permission {
            perm_type: access.into(),
            key: key.into(),
            range_end: end.into(),
        });
        let ranges = readable_ranges(&permissions);
        let ranges: Vec<_> = ranges.iter().map(|it| [it.start.clone(), it.range_end()]).collect();
        assert_eq!(ranges, [["a", "d"], ["m", ""], ["x", "\0"]]);
    }
}
