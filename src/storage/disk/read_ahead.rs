//! Reads ahead on a second thread, so that reading and verification run in parallel with the
//! consumer. All reads happen on that thread, in the same order as without read-ahead.

use std::{
    sync::{Mutex, PoisonError},
    thread,
};

use crossbeam_channel::bounded;

/// The maximum number of items to read ahead.
pub const READ_AHEAD_MAX: usize = 8;

/// Calls `take` with every item that `read` returns, until `read` returns `None` or either function
/// fails.
pub fn read_ahead<T: Send, E: Send>(
    read: impl FnMut() -> Result<Option<T>, E> + Send,
    mut take: impl FnMut(T) -> Result<(), E>,
) -> Result<(), E> {
    let (sender, receiver) = bounded(READ_AHEAD_MAX);
    let read = Mutex::new(read);
    let next = || (read.lock().unwrap_or_else(PoisonError::into_inner))().transpose();
    thread::scope(|scope| {
        let receiver = receiver; // dropped before the scope waits for the reader thread, which ends that thread
        let reader = thread::Builder::new().name("read-ahead".to_owned());
        let started = reader.spawn_scoped(scope, || {
            let sender = sender;
            while let Some(item) = next() {
                let last = item.is_err();
                if sender.send(item).is_err() || last {
                    return;
                }
            }
        });
        if started.is_err() {
            // No thread is available, so alternate between `read` and `take`.
            return std::iter::from_fn(next).try_for_each(|item| take(item?));
        }
        receiver.iter().try_for_each(|item| take(item?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_arrive_in_order_until_the_first_failure() {
        for (read_fails_at, take_fails_at, expected, last) in [
            (None, None, Ok(()), 100),
            (Some(50), None, Err("read"), 50),
            (None, Some(60), Err("take"), 60),
            (Some(50), Some(49), Err("take"), 49),
            (Some(50), Some(50), Err("read"), 50),
            (Some(0), None, Err("read"), 0),
        ] {
            let (mut next, mut taken) = (0, Vec::new());
            let read = || match next {
                at if Some(at) == read_fails_at => Err("read"),
                100 => Ok(None),
                at => {
                    next += 1;
                    Ok(Some(at))
                }
            };
            let result = read_ahead(read, |item| {
                if Some(item) == take_fails_at {
                    return Err("take");
                }
                taken.push(item);
                Ok(())
            });
            assert_eq!(result, expected, "{read_fails_at:?} {take_fails_at:?}");
            assert!(taken.into_iter().eq(0..last), "{read_fails_at:?} {take_fails_at:?}");
        }
    }
}
