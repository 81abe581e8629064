//! The `yaml` output format for `get`, which also decodes Kubernetes' binary objects into their
//! fields.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proto::etcdserverpb::RangeResponse;
use proto::mvccpb::KeyValue;
use tools::inspect::as_text;

pub(super) fn format_range_response(response: &RangeResponse) -> String {
    let revision = response.header.unwrap_or_default().revision;
    let count = response.count;
    let more = response.more;
    let mut text = format!("revision: {revision}\ncount: {count}\nmore: {more}\n");
    text += if response.kvs.is_empty() { "kvs: []\n" } else { "kvs:\n" };
    text.extend(response.kvs.iter().map(format_record));
    text
}

fn format_record(record: &KeyValue) -> String {
    let mut text = format!(
        "- key: {}\n  create_revision: {}\n  mod_revision: {}\n  version: {}\n",
        format_scalar(&record.key),
        record.create_revision,
        record.mod_revision,
        record.version
    );
    if record.lease != 0 {
        text += &format!("  lease: \"{:016x}\"\n", record.lease);
    }
    if let Some(fields) = objects::to_yaml(&record.value) {
        text += "  value:\n";
        text.extend(fields.lines().map(|line| format!("    {line}\n")));
    } else if !record.value.is_empty() {
        // As in JSON, an empty value is omitted, because `--keys-only` makes every value empty.
        text += &format!("  value: {}\n", format_scalar(&record.value));
    }
    text
}

fn format_scalar(bytes: &[u8]) -> String {
    match as_text(bytes) {
        Some(text) => objects::scalar(text),
        None => format!("!!binary {}", STANDARD.encode(bytes)),
    }
}
