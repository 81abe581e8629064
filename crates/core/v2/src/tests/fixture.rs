//! A test fixture: an in-memory v2 store that runs requests written as lines of text.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Direction, Projection, Step, View};
use bytes::Bytes;
use mvcc::Overlay;

use crate::{
    Event, Listing, Method, NoRecords, Node, Path, Rejection, Request, Scope, Store, TABLE,
    WatchCursor, apply,
};

pub(super) struct TestStore {
    pub(super) tables: Overlay,
    pub(super) bytes_max: usize,
}

impl TestStore {
    pub(super) fn new() -> Self {
        Self { tables: Overlay::new(Arc::new(NoRecords)), bytes_max: usize::MAX }
    }

    pub(super) fn store(&self) -> Store<'_> {
        Store::open(&self.tables).expect("no faults")
    }

    pub(super) fn apply(&mut self, request: &Request) -> Result<Option<Event>, Rejection> {
        let written = apply(&mut self.tables, request, self.bytes_max).expect("no faults");
        let mut rest = written.continuation;
        while let Some(request) = rest {
            rest =
                apply(&mut self.tables, &request, self.bytes_max).expect("no faults").continuation;
        }
        written.result
    }

    /// Runs a line such as `PUT /a value=1 prevIndex=4`, and formats the result.
    pub(super) fn run(&mut self, line: &str) -> String {
        let scope = if line.ends_with(" recursive") { Scope::Tree } else { Scope::Node };
        if let Some(rest) = line.strip_prefix("GET ") {
            let path = Path::key(rest.trim_end_matches(" recursive").as_bytes());
            let listing = self.store().get(&path, scope).expect("no faults");
            return listing
                .map_or_else(|rejection| show_rejection(&rejection), |all| show_listing(&all));
        }
        show(self.apply(&request(line)))
    }

    /// Runs lines of the form `request => expected result`, and asserts each result.
    pub(super) fn script(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (request, expected) = line.split_once(" => ").expect("the line has an answer");
            assert_eq!(self.run(request), expected, "{request}");
        }
    }

    pub(super) fn watch(&self, path: &str, scope: Scope, wait_index: u64) -> WatchCursor {
        WatchCursor::new(
            Path::key(path.as_bytes()),
            scope,
            wait_index,
            self.store().summary().index,
        )
    }

    pub(super) fn poll(&self, watch: &mut WatchCursor) -> String {
        show(watch.poll(&self.store()).expect("no faults"))
    }

    pub(super) fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut all = Vec::new();
        let every = (Bound::Unbounded, Bound::Unbounded);
        let visit = &mut |key: &[u8], value: &[u8]| {
            all.push((key.to_vec(), value.to_vec()));
            Step::Next
        };
        let scanned =
            self.tables.scan(TABLE, every, Direction::Ascending, Projection::Records, visit);
        scanned.expect("no faults");
        all
    }
}

pub(super) fn request(line: &str) -> Request {
    let mut words = line.split(' ');
    let method = words.next().expect("a method");
    let path = words.next().expect("a path");
    let method = match method {
        "PUT" => Method::Put,
        "POST" => Method::Post,
        "DELETE" => Method::Delete,
        _ => return Request::sync(path.parse().expect("a time")),
    };
    let mut request = Request::new(method, &Path::key(path.as_bytes()));
    for word in words {
        let (name, text) = word.split_once('=').unwrap_or((word, ""));
        match name {
            "value" => request.value = Bytes::copy_from_slice(text.as_bytes()),
            "prevValue" => request.prev_value = Bytes::copy_from_slice(text.as_bytes()),
            "prevIndex" => request.prev_index = text.parse().expect("a number"),
            "prevExist" => request.prev_exist = Some(text == "true"),
            "expiry" => request.expiry_ns = text.parse().expect("a number"),
            "after" => request.imported_after = Some(text.parse().expect("a number")),
            "dir" => request.is_directory = true,
            "recursive" => request.is_recursive = true,
            "refresh" => request.is_refresh = true,
            other => unreachable!("{other}"),
        }
    }
    request
}

fn show(result: Result<Option<Event>, Rejection>) -> String {
    match result {
        Ok(Some(event)) => {
            let previous = event.previous.as_ref().map(|node| format!(" was {}", show_node(node)));
            let action = event.action().name();
            let node = show_node(&event.node);
            format!("{action} {node}{}", previous.unwrap_or_default())
        }
        Ok(None) => "nothing".into(),
        Err(rejection) => show_rejection(&rejection),
    }
}

fn show_rejection(rejection: &Rejection) -> String {
    format!("{} ({}) at {}", i32::from(rejection.code()), rejection.cause, rejection.index)
}

/// Formats a node as `key=value:created:modified~expiry`. A directory ends with a slash.
fn show_node(node: &Node) -> String {
    let key = node.key().escape_ascii();
    let content = match &node.value {
        Some(value) => format!("={}", value.escape_ascii()),
        None if node.is_directory => "/".into(),
        None => String::new(),
    };
    let expiry = if node.expiry_ns > 0 { format!("~{}", node.expiry_ns) } else { String::new() };
    format!("{key}{content}:{}:{}{expiry}", node.created, node.modified)
}

fn show_listing(listing: &Listing) -> String {
    let children: Vec<String> = listing.children.iter().map(show_listing).collect();
    let node = show_node(&listing.node);
    if children.is_empty() { node } else { format!("{node} [{}]", children.join(" ")) }
}
