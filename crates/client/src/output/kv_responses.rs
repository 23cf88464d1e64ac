//! Output of the responses of the KV service, which a transaction can nest.

use std::fmt::Write as _;

use prost::Message as _;

use crate::{
    output::{
        Report, Table, Text,
        responses::{header_fields, key_value_fields, key_value_lines, key_value_list},
        to_json, without_control_characters,
    },
    rpc::api::{
        etcdserverpb::{
            DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse, response_op::Response,
        },
        mvccpb::KeyValue,
    },
};

/// One page of a range. Together, the pages print as a single response.
pub struct Page<'a> {
    /// Its `count` covers the whole range.
    pub response: &'a RangeResponse,
    pub is_first: bool,
    pub is_last: bool,
}

impl Page<'_> {
    pub fn fields(&self, text: &mut Text) {
        if self.is_first {
            header_fields(text, self.response.header.as_ref());
        }
        for key_value in &self.response.kvs {
            key_value_fields(text, "", key_value);
        }
        if self.is_last {
            text.field("More", self.response.more);
            text.field("Count", self.response.count);
        }
    }

    /// The first page opens the document and the key list; the last page closes them.
    pub fn json(&self) -> Option<String> {
        let RangeResponse { header, kvs, more, count } = self.response;
        let mut json = if self.is_first {
            let header = Some(header.unwrap_or_default());
            let head = RangeResponse { header, ..RangeResponse::default() };
            to_json(&head)?.strip_suffix('}')?.to_owned()
        } else {
            String::new()
        };
        if !kvs.is_empty() {
            json.push_str(if self.is_first { ",\"kvs\":[" } else { "," });
            json.push_str(to_json(kvs)?.strip_prefix('[')?.strip_suffix(']')?);
        }
        if self.is_last {
            json.push_str(if self.is_first && kvs.is_empty() { "" } else { "]" });
            let tail = RangeResponse { more: *more, count: *count, ..RangeResponse::default() };
            let tail = to_json(&tail)?;
            json.push_str(if tail == "{}" { "" } else { "," });
            json.push_str(&tail[1..]);
            json.push('\n');
        }
        Some(json)
    }

    /// Encoded messages can be concatenated because each has fields that the others lack.
    pub fn protobuf(&self) -> Vec<u8> {
        let RangeResponse { header, kvs, more, count } = self.response.clone();
        let header = header.filter(|_| self.is_first);
        let (more, count) = if self.is_last { (more, count) } else { (false, 0) };
        RangeResponse { header, kvs, more, count }.encode_to_vec()
    }
}

impl Report for RangeResponse {
    fn simple(&self, text: &mut Text) {
        self.kvs.iter().for_each(|key_value| key_value_lines(text, key_value));
    }

    fn terminal(&self, text: &mut Text) {
        key_value_list(text, &self.kvs);
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        Page { response: self, is_first: true, is_last: true }.fields(text);
        Some(())
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn callboard_table(&self) -> Option<Table> {
        let headings = ["Key", "Value", "Version", "Created", "Modified", "Lease"];
        let row = |kv: &KeyValue| {
            let numbers = [kv.version, kv.create_revision, kv.mod_revision].map(|n| n.to_string());
            let lease = if kv.lease == 0 { String::new() } else { format!("{:016x}", kv.lease) };
            [compact(&kv.key), compact(&kv.value)]
                .into_iter()
                .chain(numbers)
                .chain([lease])
                .collect()
        };
        let rows = self.kvs.iter().map(row).collect();
        Some(Table { headings: headings.map(str::to_owned).to_vec(), rows })
    }
}

/// Formats a key or value without newlines or other control characters.
fn compact(bytes: &[u8]) -> String {
    without_control_characters(bytes).replace('\n', "\\n").replace('\t', "\\t")
}

impl Report for PutResponse {
    fn simple(&self, text: &mut Text) {
        text.line("OK");
        if let Some(previous) = &self.prev_kv {
            key_value_lines(text, previous);
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        header_fields(text, self.header.as_ref());
        if let Some(previous) = &self.prev_kv {
            key_value_fields(text, "Prev", previous);
        }
        Some(())
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Report for DeleteRangeResponse {
    fn simple(&self, text: &mut Text) {
        _ = writeln!(text, "{}", self.deleted);
        for previous in &self.prev_kvs {
            key_value_lines(text, previous);
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        header_fields(text, self.header.as_ref());
        text.field("Deleted", self.deleted);
        for previous in &self.prev_kvs {
            key_value_fields(text, "Prev", previous);
        }
        Some(())
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Report for TxnResponse {
    fn simple(&self, text: &mut Text) {
        text.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
        for report in self.reports() {
            text.line("");
            report.simple(text);
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        header_fields(text, self.header.as_ref());
        text.field("Succeeded", self.succeeded);
        self.reports().try_for_each(|report| report.fields(text))
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl TxnResponse {
    /// Returns the results of the commands.
    fn reports(&self) -> impl Iterator<Item = &dyn Report> {
        self.responses.iter().filter_map(|response| match response.response.as_ref()? {
            Response::ResponseRange(response) => Some(response as &dyn Report),
            Response::ResponsePut(response) => Some(response),
            Response::ResponseDeleteRange(response) => Some(response),
            Response::ResponseTxn(response) => Some(response),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::api::etcdserverpb::ResponseHeader;

    /// Prints a response in single-key pages and concatenates the output.
    fn in_pages(whole: &RangeResponse, print: impl Fn(&Page) -> Option<Vec<u8>>) -> Vec<u8> {
        let last = whole.kvs.len().max(1) - 1;
        let part = |index: usize| {
            let kvs = whole.kvs.get(index).cloned().into_iter().collect();
            let response = RangeResponse { kvs, ..whole.clone() };
            let page = Page { response: &response, is_first: index == 0, is_last: index == last };
            print(&page).unwrap()
        };
        (0..=last).flat_map(part).collect()
    }

    #[test]
    fn pages_are_printed_like_one_response() {
        let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
        let key = |key: &'static str| KeyValue { key: key.into(), ..KeyValue::default() };
        for (kvs, more, count) in [
            (vec![key("a"), key("b"), key("c")], true, 5),
            (vec![key("a")], false, 1),
            (vec![], false, 0),
        ] {
            let whole = RangeResponse { header, kvs, more, count };
            let json = in_pages(&whole, |page| page.json().map(String::into_bytes));
            assert_eq!(String::from_utf8(json).unwrap(), to_json(&whole).unwrap() + "\n");
            let protobuf = in_pages(&whole, |page| Some(page.protobuf()));
            assert_eq!(protobuf, whole.encode_to_vec());
        }
    }
}
