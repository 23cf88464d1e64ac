//! Reads the keys of two clusters in lockstep, in pages, so that memory usage is independent of the
//! number of keys.

use std::{cmp::Ordering, collections::VecDeque};

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::mpsc;

use super::cluster::{Cluster, FIRST_KEY, is_own_key};
use crate::{
    keys::range::NO_END,
    rpc::{
        RpcError,
        api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    },
};

/// The number of keys in the first page, and the maximum per page.
const PAGE_KEYS: (i64, i64) = (1000, 50_000);
/// The target page size.
const PAGE_BYTES: i64 = 4 << 20;

type Page = Result<Vec<KeyValue>, RpcError>;

/// The same key in both clusters. At least one has it.
pub struct Pair {
    /// The key at the source.
    pub source: Option<KeyValue>,
    /// The key at the target.
    pub target: Option<KeyValue>,
}

impl Pair {
    /// Returns the key.
    pub fn key(&self) -> &Bytes {
        let key_value = self.source.as_ref().or(self.target.as_ref());
        &key_value.expect("one side has the key").key
    }

    /// Whether both sides have the same value and the same lease.
    pub fn is_equal(&self) -> bool {
        match (&self.source, &self.target) {
            (Some(source), Some(target)) => {
                source.value == target.value && source.lease == target.lease
            }
            _ => false,
        }
    }

    /// Whether both sides have the same key with the same history.
    pub fn is_identical(&self) -> bool {
        self.source == self.target
    }
}

/// Where to read the keys of a cluster.
pub struct KeySource<'a> {
    /// The cluster.
    pub cluster: &'a Cluster<'a>,
    /// The revision to read at, or 0 to read each page at the current revision.
    pub revision: i64,
}

/// The keys of both clusters in key order, excluding the migration's own keys.
pub struct Pairs {
    source: Keys,
    target: Keys,
}

impl Pairs {
    /// Returns the next key, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Pair>, RpcError> {
        self.source.load().await?;
        self.target.load().await?;
        let order = match (self.source.page.front(), self.target.page.front()) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(source), Some(target)) => source.key.cmp(&target.key),
        };
        let source = if order.is_le() { self.source.page.pop_front() } else { None };
        let target = if order.is_ge() { self.target.page.pop_front() } else { None };
        Ok(Some(Pair { source, target }))
    }
}

struct Keys {
    pages: mpsc::Receiver<Page>,
    page: VecDeque<KeyValue>,
}

impl Keys {
    async fn load(&mut self) -> Result<(), RpcError> {
        while self.page.is_empty() {
            let Some(page) = self.pages.recv().await else { return Ok(()) };
            self.page = page?.into();
            self.page.retain(|key_value| !is_own_key(&key_value.key));
        }
        Ok(())
    }
}

/// Calls `use_pairs` with all keys from `first_key` onward while prefetching the next pages.
pub async fn read<T>(
    source: KeySource<'_>,
    target: KeySource<'_>,
    first_key: Bytes,
    use_pairs: impl AsyncFnOnce(Pairs) -> T,
) -> T {
    let (source_pages, source_keys) = mpsc::channel(1);
    let (target_pages, target_keys) = mpsc::channel(1);
    let pairs = Pairs {
        source: Keys { pages: source_keys, page: VecDeque::new() },
        target: Keys { pages: target_keys, page: VecDeque::new() },
    };
    let loading = async {
        tokio::join!(
            load(source, first_key.clone(), source_pages),
            load(target, first_key, target_pages)
        );
        std::future::pending::<()>().await;
    };
    tokio::select! {
        result = use_pairs(pairs) => result,
        () = loading => unreachable!("loading does not return"),
    }
}

async fn load(side: KeySource<'_>, mut key: Bytes, pages: mpsc::Sender<Page>) {
    let mut limit = PAGE_KEYS.0;
    loop {
        let request = RangeRequest {
            key: if key.is_empty() { FIRST_KEY } else { key },
            range_end: NO_END,
            revision: side.revision,
            limit,
            ..RangeRequest::default()
        };
        let response = match side.cluster.call(request).await {
            Ok(response) => response,
            Err(error) => {
                _ = pages.send(Err(error)).await;
                return;
            }
        };
        let bytes = response.encoded_len() as i64;
        let Some(last) = response.kvs.last() else { return };
        key = [&last.key[..], &[0]].concat().into();
        limit = (PAGE_BYTES * response.kvs.len() as i64 / bytes.max(1)).clamp(1, PAGE_KEYS.1);
        if pages.send(Ok(response.kvs)).await.is_err() || !response.more {
            return;
        }
    }
}
