//! The part of HPACK (RFC 7541) that the HTTP/2 load generator needs.

use std::collections::VecDeque;

use httlib_huffman::DecoderSpeed;

/// The lengths of the names in the static table, which count toward the size of the dynamic table.
const STATIC_NAME_LENS: [usize; 61] = [
    10, 7, 7, 5, 5, 7, 7, 7, 7, 7, 7, 7, 7, 7, 14, 15, 15, 13, 6, 27, 3, 5, 13, 13, 19, 16, 16, 14,
    16, 13, 12, 6, 4, 4, 6, 7, 4, 4, 8, 17, 13, 8, 19, 13, 4, 8, 12, 18, 19, 5, 7, 7, 11, 6, 10,
    25, 17, 10, 4, 3, 16,
];
/// The values of `:status` in the static table, from index 8.
const STATIC_STATUSES: [u16; 7] = [200, 204, 206, 304, 400, 404, 500];
const FIRST_DYNAMIC_INDEX: usize = 62;
const TABLE_BYTES: usize = 4096;
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// The fields of a response's headers and trailers that the benchmarks check.
#[derive(Default)]
pub struct Fields {
    pub status: Option<u16>,
    pub grpc_status: Option<u16>,
    pub grpc_message: String,
}

#[derive(Clone, Copy)]
enum Name {
    Status,
    GrpcStatus,
    GrpcMessage,
    Other,
}

struct Entry {
    name: Name,
    name_len: usize,
    value: Vec<u8>,
}

impl Entry {
    fn size(&self) -> usize {
        self.name_len + self.value.len() + ENTRY_OVERHEAD_BYTES
    }

    fn add_to(&self, fields: &mut Fields) {
        let number = || str::from_utf8(&self.value).ok()?.parse().ok();
        match self.name {
            Name::Status => fields.status = number(),
            Name::GrpcStatus => fields.grpc_status = number(),
            Name::GrpcMessage => fields.grpc_message = String::from_utf8_lossy(&self.value).into(),
            Name::Other => {}
        }
    }
}

/// Decodes the header blocks of one connection.
pub struct Decoder {
    /// The dynamic table, newest first.
    table: VecDeque<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder { table: VecDeque::new(), bytes: 0, bytes_max: TABLE_BYTES }
    }
}

impl Decoder {
    /// Adds a block's fields to `fields`. Returns `None` if the block is invalid.
    pub fn decode(&mut self, mut block: &[u8], fields: &mut Fields) -> Option<()> {
        while let Some(&first) = block.first() {
            match first {
                0x80.. => match read_integer(&mut block, 7)? {
                    index @ 8..=14 => fields.status = Some(STATIC_STATUSES[index - 8]),
                    index @ FIRST_DYNAMIC_INDEX.. => self.entry(index)?.add_to(fields),
                    _ => {}
                },
                0x40.. => {
                    let entry = self.read_literal(&mut block, 6)?;
                    entry.add_to(fields);
                    self.bytes += entry.size();
                    self.table.push_front(entry);
                }
                0x20.. => self.bytes_max = read_integer(&mut block, 5)?,
                _ => self.read_literal(&mut block, 4)?.add_to(fields),
            }
            while self.bytes > self.bytes_max {
                self.bytes -= self.table.pop_back()?.size();
            }
        }
        Some(())
    }

    fn entry(&self, index: usize) -> Option<&Entry> {
        self.table.get(index - FIRST_DYNAMIC_INDEX)
    }

    fn read_literal(&self, block: &mut &[u8], index_bits: u32) -> Option<Entry> {
        let (name, name_len) = match read_integer(block, index_bits)? {
            0 => {
                let text = read_string(block)?;
                let name = match &text[..] {
                    b":status" => Name::Status,
                    b"grpc-status" => Name::GrpcStatus,
                    b"grpc-message" => Name::GrpcMessage,
                    _ => Name::Other,
                };
                (name, text.len())
            }
            index @ 8..=14 => (Name::Status, STATIC_NAME_LENS[index - 1]),
            index @ ..FIRST_DYNAMIC_INDEX => (Name::Other, STATIC_NAME_LENS[index - 1]),
            index => self.entry(index).map(|entry| (entry.name, entry.name_len))?,
        };
        Some(Entry { name, name_len, value: read_string(block)? })
    }
}

fn read_integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut number = usize::from(*block.split_off_first()?) & mask;
    let (mut has_more, mut shift) = (number == mask, 0);
    while has_more {
        let byte = *block.split_off_first()?;
        number += usize::from(byte & 0x7f).checked_shl(shift)?;
        (has_more, shift) = (byte >= 0x80, shift + 7);
    }
    Some(number)
}

fn read_string(block: &mut &[u8]) -> Option<Vec<u8>> {
    let is_huffman = *block.first()? >= 0x80;
    let len = read_integer(block, 7)?;
    let encoded = block.split_off(..len)?;
    if !is_huffman {
        return Some(encoded.to_vec());
    }
    let mut text = Vec::with_capacity(2 * len);
    httlib_huffman::decode(encoded, &mut text, DecoderSpeed::FourBits).ok()?;
    Some(text)
}

/// Encodes the request headers of one connection. Like ordinary clients, it sends a field in full
/// the first time and as one byte afterward. It never evicts a field, and sends those that do not
/// fit into the table in full.
#[derive(Default)]
pub struct Encoder {
    /// The dynamic table, oldest first.
    table: Vec<(&'static str, String)>,
    bytes: usize,
}

impl Encoder {
    /// Appends a field to a header block.
    pub fn encode(&mut self, name: &'static str, value: &str, block: &mut Vec<u8>) {
        if let Some(at) = self.table.iter().position(|it| it.1 == value && it.0 == name) {
            let age = self.table.len() - 1 - at;
            return write_integer(0x80, 7, FIRST_DYNAMIC_INDEX + age, block);
        }
        let bytes = self.bytes + name.len() + value.len() + ENTRY_OVERHEAD_BYTES;
        if bytes <= TABLE_BYTES {
            self.table.push((name, value.to_owned()));
            self.bytes = bytes;
        }
        block.push(if bytes <= TABLE_BYTES { 0x40 } else { 0 });
        for text in [name, value] {
            write_integer(0, 7, text.len(), block);
            block.extend_from_slice(text.as_bytes());
        }
    }
}

fn write_integer(flags: u8, prefix_bits: u32, number: usize, block: &mut Vec<u8>) {
    let mask = (1 << prefix_bits) - 1;
    block.push(flags | number.min(mask) as u8);
    if let Some(mut rest) = number.checked_sub(mask) {
        while rest >= 0x80 {
            block.push(0x80 | rest as u8);
            rest >>= 7;
        }
        block.push(rest as u8);
    }
}
