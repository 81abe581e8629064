//! The write path of the store behind etcd's v2 API: applies requests, expires nodes, and imports a
//! store from etcd.
//!
//! Writes go to an [`Overlay`].

use alloc::format;
use alloc::vec::Vec;

use backend::{Fault, Step, View};
use bytes::Bytes;
use mvcc::{Overlay, change_memory};
use prost::Message;

use crate::message::{Action, Code, Event, Method, Node, Rejection, Request};
use crate::path::{DEPTH_MAX, KEYS, Path};
use crate::table::{self, EVENTS_MAX, HEADER, PathLookup, StoreHeader, Summary, TABLE};

/// The size limit of the event history, which does not count against the quota. The history holds
/// fewer than [`EVENTS_MAX`] events only if values exceed about 30 KiB. Tests use a small limit.
const HISTORY_BYTES_MAX: u64 = if cfg!(test) { 1 << 20 } else { 64 << 20 };

/// After an import, the index continues at a multiple of this step. The step far exceeds the number
/// of membership changes in a cluster's lifetime, but keeps the index within 32 bits for old
/// clients.
const IMPORT_STEP: u64 = 1_000_000;

/// The result of [`apply`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WriteOutcome {
    /// The result for the client. A [`Method::Sync`] request, which only expires nodes, has no
    /// event.
    pub result: Result<Option<Event>, Rejection>,
    /// The store's index and size after the request.
    pub summary: Summary,
    /// The number of events that the request produced.
    pub events: u64,
    /// The memory that the changes use until they are written to the storage engine.
    pub memory_bytes: usize,
    /// A request that does the remaining work, if any. It must be applied before any other request.
    pub continuation: Option<Request>,
}

/// Applies a request. Bulk removals pause once the changes use `bytes_max` bytes of memory, and
/// resume with [`WriteOutcome::continuation`]. Where they pause does not affect the final state.
///
/// # Errors
///
/// Fails if the storage engine reports a fault.
pub fn apply(
    tables: &mut Overlay,
    request: &Request,
    bytes_max: usize,
) -> Result<WriteOutcome, Fault> {
    let before = StoreHeader::read(&*tables)?;
    let is_imported = request.imported_after.is_some();
    let mut writer = StoreWriter { tables, header: before.clone(), is_imported, memory_bytes: 0 };
    let first_index = request.imported_after.unwrap_or(before.index);
    writer.header.index = first_index;
    let (result, time_ns) = match request.method() {
        Method::Sync => (Ok(None), request.time_ns),
        Method::Put | Method::Post | Method::Delete => {
            (writer.apply_request(request)?.map(Some), 0)
        }
    };
    let is_done = writer.remove_pending(time_ns, bytes_max)?;
    let last_index = writer.header.index;
    let continuation = (!is_done).then(|| {
        let mut continuation = Request::sync(time_ns);
        continuation.imported_after = is_imported.then_some(last_index);
        continuation
    });
    let memory_bytes = writer.memory_bytes;
    let summary = writer.finish(&before);
    Ok(WriteOutcome {
        result,
        summary,
        events: last_index - first_index,
        memory_bytes,
        continuation,
    })
}

/// Fills an empty table with the nodes of etcd's v2 store. `last_write` is the index of the last
/// client write in that store.
///
/// The members of an etcd cluster are converted at different log positions, but must end up with
/// identical tables. So this function and [imported requests](Request::imported_after) store only
/// what all members agree on: no history, no counters, and nothing at all if there are no nodes.
///
/// etcd's index also counts membership changes, so clients may have seen an index above
/// `last_write`. The imported store therefore continues at a round number well above `last_write`.
/// The rounding also gives the same result on a member that has lost track of the last write, and
/// passes a slightly later index.
pub fn load(tables: &mut Overlay, nodes: &[Node], last_write: u64) {
    let header = StoreHeader { index: last_write, ..StoreHeader::unused() };
    let mut writer = StoreWriter { tables, header, is_imported: true, memory_bytes: 0 };
    for node in nodes {
        writer.insert_records(node);
    }
    writer.finish(&StoreHeader::unused());
}

/// Discards the history and counters, leaving the table as if its nodes had been [loaded](load) at
/// the current index.
///
/// # Errors
///
/// Fails if the storage engine reports a fault.
pub fn forget_history(tables: &mut Overlay) -> Result<(), Fault> {
    let StoreHeader { index, node_bytes, .. } = StoreHeader::read(&*tables)?;
    let mut keys = alloc::vec![HEADER.to_vec()];
    table::scan(&*tables, table::HISTORY, table::HISTORY, &mut |key, _| {
        keys.push(key.to_vec());
        Ok(Step::Next)
    })?;
    for key in keys {
        tables.delete(TABLE, key);
    }
    let header = StoreHeader { index, node_bytes, ..StoreHeader::unused() };
    StoreWriter { tables, header, is_imported: true, memory_bytes: 0 }
        .finish(&StoreHeader::unused());
    Ok(())
}

/// The reason why a request stops early.
enum WriteAbort {
    Fault(Fault),
    Rejected(Rejection),
}

impl From<Fault> for WriteAbort {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl From<Rejection> for WriteAbort {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// The node after a change, and the node before it.
type NodeChange = (Node, Option<Node>);

/// Applies changes to the table, and keeps the store's header up to date.
struct StoreWriter<'a> {
    tables: &'a mut Overlay,
    header: StoreHeader,
    is_imported: bool,
    memory_bytes: usize,
}

impl StoreWriter<'_> {
    fn apply_request(&mut self, request: &Request) -> Result<Result<Event, Rejection>, Fault> {
        let action = request.action();
        match self.apply_change(request, action) {
            Ok((node, previous)) => {
                let can_refresh =
                    matches!(action, Action::Set | Action::Update | Action::CompareAndSwap);
                let is_refresh = request.is_refresh && can_refresh;
                let event = Event { action: action.into(), node, previous, is_refresh };
                self.record_event(&event)?;
                Ok(Ok(event))
            }
            Err(WriteAbort::Rejected(rejection)) => {
                self.header.counters.count_failure(action);
                Ok(Err(rejection))
            }
            Err(WriteAbort::Fault(fault)) => Err(fault),
        }
    }

    /// Validates and applies the change. All checks precede the first write, so a rejection needs
    /// no rollback.
    fn apply_change(
        &mut self,
        request: &Request,
        action: Action,
    ) -> Result<NodeChange, WriteAbort> {
        let path = request.target(self.header.index + 1);
        let path = path.ok_or_else(|| self.reject(Code::InvalidField, b"invalid path"))?;
        if path.0 == KEYS && action != Action::CompareAndDelete {
            return Err(self.reject(Code::RootReadOnly, b"/"));
        }
        let lookup = table::locate(&*self.tables, &path)?;
        if matches!(action, Action::Set | Action::Create) {
            return self.create(request, &path, lookup);
        }
        let old_node = lookup.into_node(self.header.index)?;
        if matches!(action, Action::CompareAndSwap | Action::CompareAndDelete) {
            self.compare(request, &old_node)?;
        }
        match request.method() {
            Method::Delete => self.delete(request, old_node),
            Method::Put | Method::Post | Method::Sync => self.update(request, old_node),
        }
    }

    fn create(
        &mut self,
        request: &Request,
        path: &Path,
        lookup: PathLookup,
    ) -> Result<NodeChange, WriteAbort> {
        let replaces = request.action() == Action::Set;
        let index = self.header.index + 1;
        let keeps_value = replaces && request.is_refresh;
        let (old_node, first_missing) = match lookup {
            PathLookup::Missing(missing_path) if !keeps_value => (None, Some(missing_path)),
            other => (Some(other.into_node(self.header.index)?), None),
        };
        match &old_node {
            Some(_) if !replaces => return Err(self.reject(Code::KeyExists, path.relative())),
            Some(old_node) if old_node.is_directory => {
                return Err(self.reject(Code::NotAFile, path.relative()));
            }
            Some(old_node) => self.delete_records(old_node),
            None if path.is_too_long() => {
                let cause = format!("the key is too long, or has more than {DEPTH_MAX} levels");
                return Err(self.reject(Code::InvalidField, cause.as_bytes()));
            }
            None => {}
        }
        if let Some(missing_path) = first_missing {
            for parent in path.ancestors().filter(|parent| parent.0.len() >= missing_path.0.len()) {
                self.insert_records(&Node::directory(&parent, index));
            }
        }
        let retained_value =
            old_node.as_ref().filter(|_| keeps_value).and_then(|node| node.value.clone());
        let mut node = if request.is_directory {
            Node::directory(path, index)
        } else {
            Node::file(path, retained_value.unwrap_or_else(|| request.value.clone()), index)
        };
        node.expiry_ns = request.expiry_ns.max(0);
        self.insert_records(&node);
        Ok((node, old_node))
    }

    fn compare(&self, request: &Request, node: &Node) -> Result<(), WriteAbort> {
        let Some(value) = &node.value else { return Err(self.reject(Code::NotAFile, node.key())) };
        let mut mismatches: Vec<Vec<u8>> = Vec::new();
        if !request.prev_value.is_empty() && request.prev_value != *value {
            let mismatch: [&[u8]; 5] = [b"[", &request.prev_value, b" != ", value, b"]"];
            mismatches.push(mismatch.concat());
        }
        if request.prev_index != 0 && request.prev_index != node.modified {
            mismatches.push(format!("[{} != {}]", request.prev_index, node.modified).into_bytes());
        }
        if mismatches.is_empty() {
            return Ok(());
        }
        Err(self.reject(Code::CompareFailed, &mismatches.join(&b' ')))
    }

    fn update(&mut self, request: &Request, old_node: Node) -> Result<NodeChange, WriteAbort> {
        if old_node.is_directory && !request.value.is_empty() {
            return Err(self.reject(Code::NotAFile, old_node.key()));
        }
        let modified = self.header.index + 1;
        let mut node = Node { expiry_ns: request.expiry_ns.max(0), ..old_node.clone() };
        // As in etcd, a directory keeps its modification index, and only the event has the new one.
        if !node.is_directory {
            node.modified = modified;
            if !request.is_refresh {
                node.value = Some(request.value.clone());
            }
        }
        self.delete_records(&old_node);
        self.insert_records(&node);
        Ok((Node { modified, ..node }, Some(old_node)))
    }

    fn delete(&mut self, request: &Request, old_node: Node) -> Result<NodeChange, WriteAbort> {
        if old_node.is_directory && !request.is_recursive {
            if !request.is_directory {
                return Err(self.reject(Code::NotAFile, old_node.key()));
            }
            if table::has_children(&*self.tables, &old_node.path)? {
                return Err(self.reject(Code::DirectoryNotEmpty, old_node.key()));
            }
        }
        Ok(self.remove(old_node))
    }

    /// Removes a node. A directory's descendants are left for
    /// [`remove_pending`](Self::remove_pending).
    fn remove(&mut self, old_node: Node) -> NodeChange {
        self.delete_records(&old_node);
        if old_node.is_directory {
            self.header.removing_directory = old_node.path.clone();
        }
        let modified = self.header.index + 1;
        (Node { value: None, expiry_ns: 0, modified, ..old_node.clone() }, Some(old_node))
    }

    /// Removes the descendants of a deleted directory, and the nodes that expire at or before
    /// `time_ns`. Returns `false` if it paused at `bytes_max`. Every call makes progress.
    fn remove_pending(&mut self, time_ns: i64, bytes_max: usize) -> Result<bool, Fault> {
        // Resume each scan at the last expiry. Scanning from the start would step over all deleted
        // records again for every node.
        let mut from = table::EXPIRIES.to_vec();
        while self.remove_descendants(bytes_max)? {
            let first = if time_ns > 0 { table::first_expiry(&*self.tables, &from)? } else { None };
            let Some((_, path)) = first.filter(|(expiry_ns, _)| *expiry_ns <= time_ns) else {
                return Ok(true);
            };
            if self.memory_bytes >= bytes_max.max(1) {
                break;
            }
            let old_node = table::node(&*self.tables, &path)?;
            let old_node =
                old_node.ok_or_else(|| table::corrupt_record("an expiry has no node"))?;
            from = table::expiry_key(&old_node);
            let (node, previous) = self.remove(old_node);
            let action = Action::Expire.into();
            self.record_event(&Event { action, node, previous, is_refresh: false })?;
        }
        Ok(false)
    }

    /// Removes descendants of the deleted directory, at least one per call. Returns whether none
    /// remain.
    fn remove_descendants(&mut self, bytes_max: usize) -> Result<bool, Fault> {
        if self.header.removing_directory.is_empty() {
            return Ok(true);
        }
        let prefix = table::children_prefix(&self.header.removing_directory);
        let mut nodes = Vec::new();
        let mut bytes = self.memory_bytes;
        let mut is_complete = true;
        table::scan(&*self.tables, &prefix, &prefix, &mut |key, record| {
            if bytes >= bytes_max && !nodes.is_empty() {
                is_complete = false;
                return Ok(Step::Stop);
            }
            bytes += change_memory(key.len(), record.len());
            nodes.push(table::scanned_node(key, record)?);
            Ok(Step::Next)
        })?;
        for node in &nodes {
            self.delete_records(node);
        }
        if is_complete {
            self.header.removing_directory = Bytes::new();
        }
        Ok(is_complete)
    }

    /// Increments the index, adds the event to the history, and trims the history.
    fn record_event(&mut self, event: &Event) -> Result<(), Fault> {
        let header = &mut self.header;
        header.index += 1;
        if self.is_imported {
            return Ok(());
        }
        header.counters.count_success(event.action());
        let record = event.encode_to_vec();
        header.history_bytes += record.len() as u64;
        self.memory_bytes += change_memory(0, record.len());
        self.tables.put(TABLE, table::history_key(header.index), record);
        while header.index - header.cleared_through > EVENTS_MAX
            || (header.history_bytes > HISTORY_BYTES_MAX
                && header.cleared_through + 1 < header.index)
        {
            header.cleared_through += 1;
            let key = table::history_key(header.cleared_through);
            if let Some(oldest) = self.tables.get(TABLE, &key)? {
                header.history_bytes = header.history_bytes.saturating_sub(oldest.len() as u64);
                self.tables.delete(TABLE, key);
            }
        }
        Ok(())
    }

    fn insert_records(&mut self, node: &Node) {
        let record = Node { path: Bytes::new(), ..node.clone() }.encode_to_vec();
        self.memory_bytes += change_memory(node.path.len(), record.len());
        self.tables.put_folded(TABLE, table::node_key(&node.path).into(), record.into());
        if node.expiry_ns > 0 {
            self.tables.put_folded(TABLE, table::expiry_key(node).into(), Bytes::new());
        }
        self.header.node_bytes += table::accounted_size(node) as u64;
    }

    fn delete_records(&mut self, node: &Node) {
        self.memory_bytes += change_memory(node.path.len(), 0);
        self.tables.delete_folded(TABLE, &table::node_key(&node.path));
        if node.expiry_ns > 0 {
            self.tables.delete_folded(TABLE, &table::expiry_key(node));
        }
        self.header.node_bytes =
            self.header.node_bytes.saturating_sub(table::accounted_size(node) as u64);
    }

    /// Writes the header if it has changed. After an import, first rounds up the index as [`load`]
    /// describes.
    fn finish(self, before: &StoreHeader) -> Summary {
        let Self { tables, mut header, is_imported, .. } = self;
        if is_imported && header.node_bytes == 0 {
            header = StoreHeader::unused();
        } else if is_imported {
            let index = (header.index / IMPORT_STEP + 2) * IMPORT_STEP;
            header = StoreHeader {
                index,
                cleared_through: index,
                counters: before.counters.clone(),
                ..header
            };
        }
        let summary = header.summary();
        if header != *before {
            if summary.is_used {
                tables.put(TABLE, HEADER, header.encode_to_vec());
            } else {
                tables.delete(TABLE, HEADER);
            }
        }
        summary
    }

    fn reject(&self, code: Code, cause: &[u8]) -> WriteAbort {
        WriteAbort::Rejected(Rejection::new(code, cause, self.header.index))
    }
}
