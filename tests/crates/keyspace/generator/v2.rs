//! Generates the writes of the v2 API.

use bytes::Bytes;
use callboard::command::{V2Command, V2Compare, V2Op, V2Write};
use callboard::storage::mvcc::State;

use super::Generator;

impl Generator {
    pub(super) fn v2_command(&mut self, state: &State) -> V2Command {
        let path = self.path();
        let op = variant! { self.random,
            14 * self.write_factor, V2Op::Set(_) => V2Op::Set(self.v2_write());
            4, V2Op::Create(_) => V2Op::Create(self.v2_write());
            1, V2Op::CreateInOrder(_) => V2Op::CreateInOrder(self.v2_write());
            9, V2Op::Update(_) => V2Op::Update(self.v2_write());
            3, V2Op::CompareAndSwap { .. } => {
                let compare = self.v2_compare(state, path);
                V2Op::CompareAndSwap { compare, write: self.v2_write() }
            };
            7, V2Op::Delete { .. } => {
                V2Op::Delete { dir: self.random.percent(40), recursive: self.random.percent(40) }
            };
            2, V2Op::CompareAndDelete(_) => V2Op::CompareAndDelete(self.v2_compare(state, path));
        };
        let caller = self.random.percent(90).then(|| self.v2_caller(state));
        V2Command { path: path.into(), op, caller }
    }

    fn v2_write(&mut self) -> V2Write {
        let (dir, refresh) = (self.random.percent(45), self.random.percent(15));
        let has_value = self.random.percent(if dir || refresh { 10 } else { 100 });
        let value = if has_value { self.value() } else { Bytes::new() };
        let longest = if self.is_confined { 4 } else { u64::MAX };
        let ttl = self.random.percent(55).then(|| self.random.pick(&[0, 1, 2, 3, longest]));
        V2Write { dir, value, ttl, refresh }
    }

    /// Each condition is absent, satisfied or violated.
    fn v2_compare(&mut self, state: &State, path: &str) -> V2Compare {
        let key = state.key(path.as_bytes());
        let (value, index) = key.map_or((&b"x"[..], 0), |key| (key.value(), key.mod_revision.0));
        V2Compare {
            prev_value: self.random.pick(&[value, value, value, b"", b"yy"]).to_vec(),
            prev_index: self.random.pick(&[index, index, index, 0, state.revision.0]),
        }
    }
}
