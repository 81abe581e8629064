//! Compares `proto/` with a table of etcd's descriptors.
//!
//! The descriptors of `proto/` are converted to a table of the same form. Each table is then
//! converted to a set of facts, one for each property of a file, message, field, enum value, method
//! or extension. A fact that is in only one set is a difference.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use protox::prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, EnumDescriptor, FieldDescriptor, FileDescriptor,
    Kind, MessageDescriptor, MethodDescriptor,
};
use serde_json::{Value, json};

const TABLE: &str = include_str!("../rpc.json");

/// The properties that must match, each as one line of text.
type Facts = BTreeSet<String>;

#[test]
fn the_protos_match_the_descriptors_of_etcd() {
    let table = facts_of_table(&table());
    let proto = facts_of_proto();
    let missing: Vec<_> = table.difference(&proto).collect();
    let extra: Vec<_> = proto.difference(&table).collect();
    assert!(
        missing.is_empty() && extra.is_empty(),
        "only in etcd: {missing:#?}\nonly in proto/: {extra:#?}"
    );
    let fields = table.iter().filter(|fact| fact.contains(" json_name ")).count();
    assert!(fields > 360, "the table has lost most of its {fields} fields");
}

/// Checks that the comparison detects every kind of change to the table.
#[test]
fn every_kind_of_descriptor_change_is_detected() {
    let proto = facts_of_proto();
    let changes: [fn(&mut Value); 12] = [
        |table| table["files"][0]["syntax"] = json!("proto2"),
        |table| drop(list(&mut table["files"][0]["messages"]).pop()),
        |table| drop(list(&mut message(table, "RangeRequest")["fields"]).pop()),
        |table| message(table, "RangeRequest")["fields"][0]["number"] = json!(99),
        |table| message(table, "RangeRequest")["fields"][0]["type"] = json!("string"),
        |table| message(table, "RangeResponse")["fields"][1]["label"] = json!("optional"),
        |table| message(table, "WatchRequest")["fields"][0]["oneof"] = Value::Null,
        |table| message(table, "ConfState")["fields"][0]["packed"] = json!(true),
        |table| message(table, "HealthListResponse")["fields"][0]["map"] = Value::Null,
        |table| message(table, "Message")["fields"][0]["presence"] = json!("implicit"),
        |table| message(table, "InternalRaftRequest")["reserved_numbers"] = json!([]),
        |table| list(&mut table["files"]).iter_mut().for_each(|file| file["services"] = json!([])),
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let mut changed = table();
        change(&mut changed);
        assert_ne!(facts_of_table(&changed), proto, "change {index}");
    }
}

fn table() -> Value {
    serde_json::from_str(TABLE).expect("the table is well-formed")
}

fn list(value: &mut Value) -> &mut Vec<Value> {
    value.as_array_mut().expect("the table has a list here")
}

fn message<'a>(table: &'a mut Value, name: &str) -> &'a mut Value {
    let files = list(&mut table["files"]).iter_mut();
    let mut messages = files.flat_map(|file| list(&mut file["messages"]));
    messages.find(|message| message["name"] == name).expect("the table has this message")
}

fn facts_of_table(table: &Value) -> Facts {
    facts("file", &table["files"])
}

/// Flattens the property at `path` into facts. List order is ignored. A null or an empty list has
/// no facts, like a missing property.
fn facts(path: &str, value: &Value) -> Facts {
    match value {
        Value::Null => Facts::new(),
        // A pair of numbers is a range, which is one fact.
        Value::Array(items) if !items.iter().any(Value::is_number) => {
            items.iter().flat_map(|item| facts(path, item)).collect()
        }
        Value::Object(properties) => {
            let name = properties.get("name").unwrap_or(&value["file"]);
            let property_facts = |(key, value)| facts(&format!("{path} {name} {key}"), value);
            properties.iter().flat_map(property_facts).collect()
        }
        _ => Facts::from([format!("{path} {value}")]),
    }
}

/// Returns the facts of `proto/`, in the same form as those of the table.
fn facts_of_proto() -> Facts {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/proto");
    let mut compiler = protox::Compiler::new([root]).expect("the folder is there");
    compiler.open_files(find_protos(root.as_ref())).expect("the files compile");
    let pool = compiler.descriptor_pool();
    let files = pool.files().filter(|file| file.package_name() != "google.protobuf");
    let files = files.filter(|file| !file.name().starts_with("etcdd/"));
    facts("file", &files.map(|file| read_file(&pool, &file)).collect())
}

/// Returns every `.proto` file under `directory`, so that the comparison covers all of them.
fn find_protos(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in directory.read_dir().expect("the folder is readable") {
        let path = entry.expect("its entries are readable").path();
        if path.is_dir() { found.extend(find_protos(&path)) } else { found.push(path) }
    }
    found
}

fn read_file(pool: &DescriptorPool, file: &FileDescriptor) -> Value {
    let services = file.services().map(|service| {
        let methods: Value = service.methods().map(|method| read_method(&method)).collect();
        json!({ "name": service.name(), "methods": methods })
    });
    let extensions = file.extensions().map(|extension| {
        json!({
            "extends": extension.containing_message().full_name(),
            "name": extension.name(),
            "number": extension.number(),
            "type": format!("{:?}", extension.kind()),
            "label": format!("{:?}", extension.cardinality()).to_lowercase(),
        })
    });
    json!({
        "file": file.name(),
        "package": file.package_name(),
        "syntax": format!("{:?}", file.syntax()).to_lowercase(),
        "services": Value::from_iter(services),
        "messages": Value::from_iter(file.messages().map(|message| read_message(pool, &message))),
        "enums": Value::from_iter(file.enums().map(|one| read_enum(pool, &one))),
        "extensions": Value::from_iter(extensions),
    })
}

fn read_method(method: &MethodDescriptor) -> Value {
    json!({
        "name": method.name(),
        "input": method.input().full_name(),
        "output": method.output().full_name(),
        "client_streaming": method.is_client_streaming(),
        "server_streaming": method.is_server_streaming(),
    })
}

fn read_message(pool: &DescriptorPool, message: &MessageDescriptor) -> Value {
    let name = message.full_name();
    assert!(message.child_messages().all(|child| child.is_map_entry()), "{name} nests messages");
    let proto = message.descriptor_proto();
    // The end of a descriptor's range is exclusive.
    let reserved = proto.reserved_range.iter().map(|range| json!([range.start(), range.end() - 1]));
    json!({
        "name": message.name(),
        "since": since_version(pool, "msg", message.options()),
        "fields": Value::from_iter(message.fields().map(|field| read_field(pool, &field))),
        "enums": Value::from_iter(message.child_enums().map(|one| read_enum(pool, &one))),
        "reserved_numbers": Value::from_iter(reserved),
        "reserved_names": proto.reserved_name,
    })
}

fn read_field(pool: &DescriptorPool, field: &FieldDescriptor) -> Value {
    let repeated = field.cardinality() == Cardinality::Repeated;
    let presence = match (repeated, field.supports_presence()) {
        (true, _) => "none",
        (false, true) => "explicit",
        (false, false) => "implicit",
    };
    let kind = match field.kind() {
        Kind::Message(message) => message.full_name().into(),
        Kind::Enum(enumeration) => enumeration.full_name().into(),
        scalar => format!("{scalar:?}"),
    };
    json!({
        "name": field.name(),
        "number": field.number(),
        "type": kind,
        "label": format!("{:?}", field.cardinality()).to_lowercase(),
        "oneof": field.containing_oneof().map(|oneof| oneof.name().to_owned()),
        "map": field.is_map().then_some(true),
        "default": field.field_descriptor_proto().default_value,
        "json_name": field.json_name(),
        "packed": repeated.then(|| field.is_packed()),
        "presence": presence,
        "since": since_version(pool, "field", field.options()),
    })
}

fn read_enum(pool: &DescriptorPool, enumeration: &EnumDescriptor) -> Value {
    let values = enumeration.values().map(|value| {
        let since = since_version(pool, "enum_value", value.options());
        json!({ "name": value.name(), "number": value.number(), "since": since })
    });
    let since = since_version(pool, "enum", enumeration.options());
    json!({ "name": enumeration.name(), "since": since, "values": Value::from_iter(values) })
}

/// Returns the etcd release in an element's `versionpb` option, if that option is set.
fn since_version(pool: &DescriptorPool, kind: &str, options: DynamicMessage) -> Option<String> {
    let option = pool
        .get_extension_by_name(&format!("versionpb.etcd_version_{kind}"))
        .expect("versionpb declares its options");
    options
        .has_extension(&option)
        .then(|| options.get_extension(&option).as_str().map(Into::into))
        .flatten()
}
