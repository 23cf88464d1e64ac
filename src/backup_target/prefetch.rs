//! Downloads the log files of a restore concurrently. A day of log is thousands of small files, so
//! fetching them one at a time would be dominated by the round trips.

use std::{
    collections::VecDeque,
    io::{self, Read},
    sync::Arc,
    thread,
};

use crossbeam_channel::Receiver;

use crate::storage::backup::BackupTarget;

/// The number of concurrent downloads. Each holds at most one file in memory.
const WORKERS: usize = 16;
/// A larger file is streamed when it is needed. Its round trip does not matter.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The content of a file, or `None` if it is too large.
type Fetched = io::Result<Option<Vec<u8>>>;

/// Opens another connection to the same destination.
pub(super) type Opener = Arc<dyn Fn() -> io::Result<Box<dyn BackupTarget>> + Send + Sync>;

/// A target that fetches announced files ahead of time.
pub(super) struct PrefetchingTarget {
    inner: Box<dyn BackupTarget>,
    open: Opener,
    /// The announced files in order, each with the channel of the worker that fetches it.
    queue: VecDeque<(String, Receiver<Fetched>)>,
}

impl PrefetchingTarget {
    pub(super) fn new(inner: Box<dyn BackupTarget>, open: Opener) -> PrefetchingTarget {
        PrefetchingTarget { inner, open, queue: VecDeque::new() }
    }

    /// Starts a thread that fetches `names` in order. If it cannot start, the channel is closed.
    fn start_worker(&self, names: Vec<String>) -> Receiver<Fetched> {
        let (files, receiver) = crossbeam_channel::bounded(0);
        let open = Arc::clone(&self.open);
        _ = thread::Builder::new().name("backup-fetch".to_owned()).spawn(move || {
            let Ok(mut target) = open() else { return };
            for name in names {
                let mut content = Vec::new();
                let read = target
                    .get(&name)
                    .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content));
                let fetched = read.map(|len| (len as u64 <= FILE_BYTES_MAX).then_some(content));
                if files.send(fetched).is_err() {
                    return; // the restore has ended
                }
            }
        });
        receiver
    }
}

impl BackupTarget for PrefetchingTarget {
    fn prefetch(&mut self, names: Vec<String>) {
        let share = |worker| names.iter().skip(worker).step_by(WORKERS).cloned().collect();
        let workers = 0..WORKERS.min(names.len());
        let workers: Vec<_> = workers.map(|worker| self.start_worker(share(worker))).collect();
        self.queue = names.into_iter().zip(workers.into_iter().cycle()).collect();
    }

    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let next = self.queue.pop_front_if(|(next, _)| next == name);
        match next.and_then(|(_, worker)| worker.recv().ok()).transpose()?.flatten() {
            Some(content) => Ok(Box::new(io::Cursor::new(content))),
            None => self.inner.get(name),
        }
    }

    fn list(&mut self, prefix: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        self.inner.list(prefix, after)
    }

    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        self.inner.put(name, content)
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.inner.delete(name)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    /// Responds with the file's name, but only once all workers are waiting for a file.
    struct Gate(Arc<Barrier>);

    impl BackupTarget for Gate {
        fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
            self.0.wait();
            if name == "20" {
                return Err(io::ErrorKind::NotFound.into());
            }
            Ok(Box::new(io::Cursor::new(name.to_owned())))
        }

        fn list(&mut self, _: &str, _: &str) -> io::Result<Vec<(String, u64)>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn put(&mut self, _: &str, _: &mut dyn Read) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn delete(&mut self, _: &str) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    #[test]
    fn files_are_fetched_concurrently_and_returned_in_order() {
        let barrier = Arc::new(Barrier::new(WORKERS));
        let open: Opener = Arc::new(move || Ok(Box::new(Gate(Arc::clone(&barrier)))));
        let mut target = PrefetchingTarget::new(Box::new(Gate(Arc::new(Barrier::new(1)))), open);
        let names: Vec<String> = (0..3 * WORKERS).map(|number| number.to_string()).collect();
        target.prefetch(names.clone());
        for name in std::iter::once("unannounced".to_owned()).chain(names) {
            let content = target.get(&name).and_then(io::read_to_string).ok();
            assert_eq!(content, (name != "20").then_some(name));
        }
        assert!(target.queue.is_empty());
    }
}
