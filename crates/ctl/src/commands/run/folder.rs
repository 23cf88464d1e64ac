//! Reads the folder of `run`, and turns its keys into variables.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use bytes::Bytes;
use callboard_client::error::CommandError;

use super::variables::Variables;
use crate::{
    instance::{Prepared, Recipe},
    keys::{folders::range_of, source::RangeReader},
};

/// A folder whose keys become variables.
pub struct Folder {
    pub prefix: Bytes,
    /// Whether the keys are usable although some cannot become variables.
    allows_skipped: bool,
    /// Whether a value that cannot become a variable makes the keys unusable, unless it was there before.
    /// A named watcher must not confirm a value that it has skipped.
    is_strict: bool,
    /// The last usable variables.
    last: RefCell<Option<Rc<Variables>>>,
    /// Whether the folder had no keys at the last read.
    pub is_empty: Cell<bool>,
}

impl Folder {
    pub fn new(prefix: Bytes, allows_skipped: bool, is_strict: bool) -> Folder {
        let (last, is_empty) = (RefCell::default(), Cell::new(false));
        Folder { prefix, allows_skipped, is_strict, last, is_empty }
    }
}

impl Recipe for Folder {
    type Content = Rc<Variables>;

    async fn prepare(
        &self,
        reader: &mut RangeReader<'_>,
    ) -> Result<Prepared<Rc<Variables>>, CommandError> {
        let range = range_of(&self.prefix);
        let keys = reader.read(&range).await?;
        self.is_empty.set(keys.is_empty());
        let mut variables = Variables::from_keys(&self.prefix, &keys);
        if !self.allows_skipped {
            variables = variables.and_then(Variables::require_complete);
        }
        if let Some(last) = self.last.borrow().as_ref().filter(|_| self.is_strict) {
            variables = variables.and_then(|variables| variables.require_usable(last));
        }
        let content = variables.map(Rc::new);
        // An earlier state counts only if it is all that there is.
        if let Ok(variables) = &content
            && (!reader.is_earlier() || self.last.borrow().is_none())
        {
            self.last.replace(Some(Rc::clone(variables)));
        }
        Ok(Prepared { content, ranges: vec![range] })
    }
}
