//! Rewrites `:authority` values that h2 rejects.
//!
//! etcd 3.4 clients send a full URL in this header. Clients on a Unix socket send the socket's
//! path, plain or escaped, or its file name. Go's server accepts all of these; h2 accepts only
//! `host:port` and resets other calls before they reach a handler. No RPC uses the value, so it is
//! overwritten in the read buffer.
//!
//! The code is pure: it parses a frame's header block (RFC 7541) without tracking the dynamic
//! table. The new value has the same encoded length as the old one and is no longer when decoded.
//! The decoder's table may therefore hold more entries than the client assumes, but every index
//! that the client uses still refers to the same entry.

use http::uri::Authority;

const HEADERS: u8 = 1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in the static table.
const AUTHORITY: usize = 1;

/// Rewrites the authority if `bytes` starts with a complete HEADERS frame. The first frame of a
/// call normally arrives in one read; a partial frame is left unchanged.
pub fn rewrite_authority(bytes: &mut [u8]) {
    let Some((&mut [a, b, c, kind, flags, ..], rest)) = bytes.split_first_chunk_mut::<9>() else {
        return;
    };
    let len = u32::from_be_bytes([0, a, b, c]) as usize;
    let prefix_len = usize::from(flags & PADDED != 0) + if flags & PRIORITY == 0 { 0 } else { 5 };
    if kind == HEADERS
        && let Some(block) = rest.get_mut(prefix_len..len)
    {
        _ = rewrite_block(block); // `None`: no such field, or a block that h2 will reject itself
    }
}

fn rewrite_block(block: &mut [u8]) -> Option<()> {
    let mut at = 0;
    loop {
        let (prefix_bits, is_literal) = match *block.get(at)? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = read_integer(block, &mut at, prefix_bits)?;
        if !is_literal {
            continue;
        }
        let mut is_authority = index == AUTHORITY;
        if index == 0 {
            let name_len = read_integer(block, &mut at, 7)?;
            let begin = at;
            at = at.checked_add(name_len)?;
            is_authority = block.get(begin..at)? == b":authority"; // gRPC's C library spells the name out
        }
        let len_at = at;
        let is_huffman = block.get(len_at)? & 0x80 != 0;
        let len = read_integer(block, &mut at, 7)?;
        let end = at.checked_add(len)?;
        if is_authority {
            let value = block.get_mut(at..end)?;
            if is_rejected_by_h2(value, is_huffman) {
                value.fill(b'x');
                block[len_at] &= 0x7f; // clears the Huffman flag
            }
            return Some(());
        }
        at = end;
    }
}

/// Reads an integer with a `prefix_bits`-bit prefix (RFC 7541, 5.1) and advances `at` past it.
fn read_integer(bytes: &[u8], at: &mut usize, prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let prefix = usize::from(*bytes.get(*at)? & mask);
    *at += 1;
    if prefix < usize::from(mask) {
        return Some(prefix);
    }
    let mut value = prefix;
    for shift in [0, 7, 14] {
        let byte = *bytes.get(*at)?;
        *at += 1;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None // longer than any frame
}

/// Whether h2 rejects the value because it is not `host:port`: a URL, a path or any file name.
fn is_rejected_by_h2(value: &[u8], is_huffman: bool) -> bool {
    if !is_huffman {
        return !is_authority(value);
    }
    huffman_decode(value).is_none_or(|text| !is_authority(&text))
}

fn is_authority(text: &[u8]) -> bool {
    let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._".contains(byte);
    text.iter().all(is_name) || Authority::try_from(text).is_ok()
}

/// The Huffman codes of characters that occur in authorities, as `(bits, first code, characters)`.
/// Codes of the same length are consecutive. Unlisted characters never occur in a host name.
const CODES: [(u32, u32, &[u8]); 5] = [
    (5, 0x0, b"012aceiost"),
    (6, 0x14, b" %-./3456789=A_bdfghlmnpru"),
    (7, 0x5c, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, 0xf8, b"&*,;XZ"),
    (13, 0x1ff8, b"\0$@[]~"),
];

/// Decodes a Huffman-encoded value. Returns `None` if a character is not in [`CODES`].
fn huffman_decode(value: &[u8]) -> Option<Vec<u8>> {
    const LONGEST: u32 = 13;
    let (mut text, mut code, mut len) = (Vec::with_capacity(value.len() * 8 / 5), 0, 0);
    for byte in value {
        for at in (0..8).rev() {
            (code, len) = (code << 1 | u32::from(byte >> at & 1), len + 1);
            let row = CODES.iter().find(|row| row.0 == len);
            let symbol = row.and_then(|row| row.2.get(code.checked_sub(row.1)? as usize));
            if let Some(symbol) = symbol {
                text.push(*symbol);
                (code, len) = (0, 0);
            } else if len == LONGEST {
                return None;
            }
        }
    }
    (len < 8).then_some(text) // the remaining bits pad the last byte
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(flags: u8, padding: &[u8], block: &[u8]) -> Vec<u8> {
        let payload = [padding, block].concat();
        let mut frame = vec![0, 0, payload.len() as u8, HEADERS, flags, 0, 0, 0, 1];
        frame.extend(payload);
        frame
    }

    fn literal(first_byte: u8, is_huffman: bool, value: &[u8]) -> Vec<u8> {
        let len = value.len() as u8 | if is_huffman { 0x80 } else { 0 };
        [&[first_byte, len], value].concat()
    }

    #[test]
    fn authorities_that_h2_rejects_are_overwritten() {
        for (value, is_huffman, is_rewritten) in [
            (&b"http://127.0.0.1:2379"[..], false, true),
            (b"https://a", false, true),
            (b"/tmp/a.sock", false, true),
            (b"tmp%2Fa.sock", false, true),
            (b"#initially=[a:1]", false, true),
            (b"my socket.sock", false, true),
            (b"a:b:c", false, true),
            (b"[::1", false, true),
            (b"httpbin:80", false, false),
            (b"127.0.0.1:2379", false, false),
            (b"[::1]:2379", false, false),
            (b"a_b.sock:0", false, false),
            // Huffman-encoded: `http://a`, `https://`, `/a`, `%2F`, `#a`, `httpd` and `www`.
            (&[0x9d, 0x29, 0xae, 0xe3, 0x0c, 0x0f], true, true),
            (&[0x9d, 0x29, 0xad, 0x17, 0x18, 0x63], true, true),
            (&[0x60, 0xff], true, true),
            (&[0x54, 0x57, 0x0f], true, true),
            (&[0xff, 0xa1, 0xff], true, true),
            (&[0x9d, 0x29, 0xae, 0x93], true, false),
            (&[0xf1, 0xe3, 0xc7], true, false),
            (&[], true, false),
        ] {
            for first_byte in [0x41, 0x01, 0x11] {
                // Preceded by a method, a scheme and a literal path, in the order that Go clients
                // use.
                let fields = [
                    &[0x83, 0x86, 0x44, 0x02, b'/', b'a'][..],
                    &literal(first_byte, is_huffman, value),
                    &[0x5f],
                ];
                for (flags, padding) in [(0, &[][..]), (PADDED, &[0]), (PADDED | PRIORITY, &[0; 6])]
                {
                    let mut rewritten = frame(flags, padding, &fields.concat());
                    let original = rewritten.clone();
                    rewrite_authority(&mut rewritten);
                    assert_eq!(rewritten != original, is_rewritten, "{value:x?}");
                    if is_rewritten {
                        let over = literal(first_byte, false, &vec![b'x'; value.len()]);
                        let block = [fields[0], &over[..], fields[2]].concat();
                        assert_eq!(rewritten, frame(flags, padding, &block));
                    }
                }
            }
        }
    }

    /// Huffman-encodes a string as clients do.
    fn huffman(text: &[u8]) -> Vec<u8> {
        let mut bits = Vec::new();
        for byte in text {
            let row = CODES.iter().find(|row| row.2.contains(byte)).expect("a code");
            let code = row.1 + row.2.iter().position(|symbol| symbol == byte).unwrap() as u32;
            bits.extend((0..row.0).rev().map(|at| (code >> at & 1) as u8));
        }
        bits.resize(bits.len().next_multiple_of(8), 1);
        bits.chunks(8).map(|bits| bits.iter().fold(0, |byte, bit| byte << 1 | bit)).collect()
    }

    #[test]
    fn huffman_encoded_authorities_are_validated_like_plain_ones() {
        for text in [
            "127.0.0.1:2379",
            "[::1]:2379",
            "etcd-0.etcd.default.svc:2379",
            "A_z.sock",
            "localhost",
            "my socket",
            "a:b:c",
            "http://a:1",
            "/run/etcd.sock",
            "run%2Fetcd.sock",
            "[::1",
            "a,b",
            "~",
        ] {
            let packed = huffman(text.as_bytes());
            assert_eq!(huffman_decode(&packed).as_deref(), Some(text.as_bytes()), "{text}");
            assert_eq!(
                is_rejected_by_h2(&packed, true),
                is_rejected_by_h2(text.as_bytes(), false),
                "{text}"
            );
            assert_eq!(
                is_rejected_by_h2(&packed, true),
                Authority::try_from(text).is_err(),
                "{text}"
            );
        }
        // RFC 7541, C.4.1.
        let packed = [0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(huffman_decode(&packed).as_deref(), Some(&b"www.example.com"[..]));
    }

    #[test]
    fn a_literal_field_name_is_recognized() {
        let name = [&[0x40, 10][..], b":authority"].concat();
        let block = [&[0x83], &name[..], &[4], b"a%2F", &[0x86]].concat();
        let mut rewritten = frame(0, &[], &block);
        rewrite_authority(&mut rewritten);
        assert_eq!(
            rewritten,
            frame(0, &[], &[&[0x83], &name[..], &[4], b"xxxx", &[0x86]].concat())
        );
    }

    #[test]
    fn incomplete_and_malformed_frames_are_left_unchanged() {
        let whole = frame(0, &[], &literal(0x41, false, b"/a"));
        for len in 0..whole.len() {
            let mut cut = whole[..len].to_vec();
            rewrite_authority(&mut cut);
            assert_eq!(cut, whole[..len]);
        }
        for block in [
            &[0xff; 40][..],
            &[0x40, 0x7f, 0xff, 0xff],
            &[0x41],
            &[0x41, 0x7f, 0x80, 0x80, 0x80, 0x80],
        ] {
            let mut odd = frame(0, &[], block);
            let original = odd.clone();
            rewrite_authority(&mut odd);
            assert_eq!(odd, original);
        }
    }
}
