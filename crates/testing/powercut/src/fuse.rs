//! Implements the FUSE operations of the simulated disk. File locks are left to the kernel.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::sync::Arc;
use std::time::Duration;

use fuser::{
    FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request,
    SecurityContext, SetAttr, WriteFlags,
};
use parking_lot::Mutex;
use rustix::io::{Errno, Result};

use crate::device::{Device, IoCalls};
use crate::file::{File, PAGE_BYTES};
use crate::names::Inode;
use crate::tree::Node;

/// How long the kernel may cache names and attributes. Any value is correct, because all changes
/// pass through the kernel, and a power cut replaces all inodes below the root.
const CACHE_TTL: Duration = Duration::from_secs(60);
const NAME_BYTES_MAX: u32 = 255;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// A directory's entries as of `opendir`, so that removals do not shift the `readdir` offsets.
type Listing = Vec<(OsString, FileAttr)>;

pub(crate) struct Fuse {
    device: Arc<Mutex<Device>>,
    listings: Arc<Mutex<HashMap<u64, Listing>>>,
}

/// Submits a call to the device. `$work` executes it, and `$answer` sends the reply if it succeeds.
macro_rules! serve {
    ($fuse:ident, $kind:ident, $request:ident, $reply:ident, $work:expr, $answer:expr) => {{
        let call = move |device: Result<&mut Device>| match device.and_then($work) {
            Ok(value) => $answer(value),
            Err(error) => $reply.error(fuser::Errno::from_i32(error.raw_os_error())),
        };
        $fuse.device.lock().submit(IoCalls::$kind, $request.pid(), Box::new(call));
    }};
}

impl Fuse {
    pub(crate) fn new(device: Arc<Mutex<Device>>) -> Self {
        Self { device, listings: Arc::default() }
    }

    fn close(&self, inode: INodeNo, reply: ReplyEmpty) {
        // A power cut has closed all handles, and removed all inodes except the root.
        if let Ok(node) = self.device.lock().tree.node(inode.0) {
            node.handles = node.handles.saturating_sub(1);
        }
        reply.ok();
    }
}

impl Filesystem for Fuse {
    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = (parent.0, name.to_owned());
        let find = move |device: &mut Device| attributes(device.tree.find(&name)?, device);
        serve!(self, All, request, reply, find, |found| reply_entry(reply, &found));
    }

    fn getattr(&self, request: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let find = move |device: &mut Device| attributes(inode.0, device);
        serve!(self, All, request, reply, find, |found| reply.attr(&CACHE_TTL, &found));
    }

    fn setattr(
        &self,
        request: &Request,
        inode: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let change = move |device: &mut Device| {
            let node = device.tree.node(inode.0)?;
            node.mode = changes.mode.map_or(node.mode, |mode| mode.bits().into());
            node.user = changes.uid.unwrap_or(node.user);
            node.group = changes.gid.unwrap_or(node.group);
            if let Some(length) = changes.size {
                device.tree.file_mut(inode.0)?.set_length(length);
            }
            attributes(inode.0, device)
        };
        serve!(self, Writes, request, reply, change, |new| reply.attr(&CACHE_TTL, &new));
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = (parent.0, name.to_owned());
        let node = Node::new(None, mode.bits().into(), owner.uid, owner.gid);
        let create = move |device: &mut Device| attributes(device.tree.create(name, node)?, device);
        serve!(self, Writes, request, reply, create, |new| reply_entry(reply, &new));
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let name = (parent.0, name.to_owned());
        let node = Node {
            handles: 1,
            ..Node::new(Some(Arc::default()), mode.bits().into(), owner.uid, owner.gid)
        };
        let create = move |device: &mut Device| attributes(device.tree.create(name, node)?, device);
        serve!(self, Writes, request, reply, create, |new| {
            reply.created(&CACHE_TTL, &new, Generation(0), FileHandle(0), FopenFlags::empty());
        });
    }

    fn link(
        &self,
        request: &Request,
        inode: INodeNo,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        let name = (parent.0, name.to_owned());
        let link = move |device: &mut Device| attributes(device.tree.link(name, inode.0)?, device);
        serve!(self, Writes, request, reply, link, |linked| reply_entry(reply, &linked));
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = (parent.0, name.to_owned());
        serve!(self, Writes, request, reply, |device| device.tree.remove(name), |()| reply.ok());
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.unlink(request, parent, name, reply);
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !RenameFlags::RENAME_NOREPLACE.contains(flags) {
            return reply.error(fuser::Errno::EINVAL);
        }
        let from = (parent.0, name.to_owned());
        let to = (new_parent.0, new_name.to_owned());
        let rename = move |device: &mut Device| device.tree.rename(from, to);
        serve!(self, Writes, request, reply, rename, |()| reply.ok());
    }

    fn open(&self, request: &Request, inode: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let open =
            move |device: &mut Device| device.tree.node(inode.0).map(|node| node.handles += 1);
        let flags = FopenFlags::FOPEN_KEEP_CACHE;
        serve!(self, All, request, reply, open, |()| reply.opened(FileHandle(0), flags));
    }

    fn release(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.close(inode, reply);
    }

    fn read(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes_max: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let read =
            move |device: &mut Device| Ok(device.tree.file(inode.0)?.read(offset, bytes_max));
        serve!(self, All, request, reply, read, |bytes: Vec<u8>| reply.data(&bytes));
    }

    fn write(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let bytes = bytes.to_vec();
        let write = move |device: &mut Device| {
            device.check_space(device.tree.file(inode.0)?.growth_bytes(offset, bytes.len()))?;
            device.tree.file_mut(inode.0)?.write(offset, &bytes);
            Ok(bytes.len() as u32)
        };
        serve!(self, Writes, request, reply, write, |count| reply.written(count));
    }

    fn fallocate(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let end = offset + bytes;
        let allocate = move |device: &mut Device| {
            if !FallocateFlags::FALLOC_FL_KEEP_SIZE.contains(mode) {
                return Err(Errno::OPNOTSUPP);
            }
            device.check_space(end.saturating_sub(device.tree.file(inode.0)?.used_bytes()))?;
            let file = device.tree.file_mut(inode.0)?;
            file.reserve(end);
            if mode.is_empty() {
                file.extend(end);
            }
            Ok(())
        };
        serve!(self, Writes, request, reply, allocate, |()| reply.ok());
    }

    fn fsync(&self, request: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        serve!(self, Syncs, request, reply, |device| device.sync(inode.0), |()| reply.ok());
    }

    fn fsyncdir(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        is_data_only: bool,
        reply: ReplyEmpty,
    ) {
        self.fsync(request, inode, handle, is_data_only, reply);
    }

    fn opendir(&self, request: &Request, inode: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let listings = Arc::clone(&self.listings);
        let handle = request.request_id().0;
        let open = move |device: &mut Device| {
            device.tree.node(inode.0)?.handles += 1;
            let entries = device.tree.names.entries(inode.0);
            let entries: Vec<_> = entries.map(|(name, inode)| (name.clone(), inode)).collect();
            entries
                .into_iter()
                .map(|(name, inode)| Ok((name, attributes(inode, device)?)))
                .collect()
        };
        serve!(self, All, request, reply, open, |listing: Listing| {
            listings.lock().insert(handle, listing);
            reply.opened(FileHandle(handle), FopenFlags::empty());
        });
    }

    fn readdir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        for (next, (name, attr)) in
            (1..).zip(&self.listings.lock()[&handle.0]).skip(offset as usize)
        {
            let is_full = reply.add(attr.ino, next, attr.kind, name);
            if is_full {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.listings.lock().remove(&handle.0);
        self.close(inode, reply);
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let device = self.device.lock();
        let all = device.capacity_bytes / PAGE_BYTES;
        let free = device.free_bytes() / PAGE_BYTES;
        let inodes = u32::MAX.into();
        let page = PAGE_BYTES as u32;
        reply.statfs(all, free, free, inodes, inodes, page, NAME_BYTES_MAX, page);
    }
}

fn reply_entry(reply: ReplyEntry, attr: &FileAttr) {
    reply.entry(&CACHE_TTL, attr, Generation(0));
}

fn attributes(inode: Inode, device: &mut Device) -> Result<FileAttr> {
    let node = device.tree.node(inode)?;
    let file = node.file.as_deref();
    Ok(FileAttr {
        ino: INodeNo(inode),
        size: file.map_or(0, File::length),
        blocks: file.map_or(0, File::used_bytes) / BLOCK_BYTES,
        atime: node.modified,
        mtime: node.modified,
        ctime: node.modified,
        crtime: node.modified,
        kind: if file.is_some() { FileType::RegularFile } else { FileType::Directory },
        perm: (node.mode & 0o7777) as u16,
        nlink: node.links,
        uid: node.user,
        gid: node.group,
        rdev: 0,
        blksize: PAGE_BYTES as u32,
        flags: 0,
    })
}
