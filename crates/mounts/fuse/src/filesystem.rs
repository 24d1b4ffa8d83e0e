//! Translates FUSE requests into calls of the views.
//!
//! Once the daemon has ended, SQLite's open connections fail with `locking protocol` or `disk I/O
//! error`, and new ones with `unable to open database file`.

use std::ffi::OsStr;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, LockType, Mode, OpenAccMode, OpenFlags, Owner, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLock, ReplyOpen, ReplyStatfs,
    ReplyWrite, Request, SecurityContext, SetAttr, Version, WriteFlags,
};
use nix::libc::O_NOFOLLOW;

use crate::attributes::{Access, attribute_lifetime, name_lifetime};
use crate::dispatch::{Dispatcher, Waits};
use crate::names::{Kind, Names, Node, file_name};
use crate::open_views::{OpenView, OpenViews, View, errno, lock};
use crate::opener::{generation_of, process_of};
use crate::sizes::Sizes;
use crate::view::{self, Lock, Opening, SizeUse};
use crate::volume::Volume;

/// The protocol of Linux 5.10. An older kernel may adopt attributes that it was told to ignore.
const CACHING_VERSION_MIN: Version = Version(7, 32);

pub(crate) struct ViewFilesystem {
    access: Access,
    names: Arc<Mutex<Names>>,
    views: Arc<OpenViews>,
    sizes: Arc<Sizes>,
    volume: Volume,
    dispatcher: Dispatcher,
    handles: AtomicU64,
}

/// Says why a program failed to create the file `name` in the mount.
fn explain_creation(name: &OsStr) -> &'static str {
    match name.to_string_lossy().contains("-mj") {
        true => {
            "a transaction can't change two attached files that have rollback journals, because \
             SQLite needs a super-journal next to the mount; put them in WAL mode, or change them \
             in separate transactions"
        }
        false => {
            "a program failed to create a file in the mount's internal directory, which PRAGMA \
             database_list reports; give it a path in the database's own directory"
        }
    }
}

fn reply_entry(reply: ReplyEntry, node: Node, mut found: FileAttr) {
    found.ino = node.inode();
    let lifetime = attribute_lifetime(node, found.size);
    reply.entry_with_ttls(&lifetime, &name_lifetime(node), &found, Generation(0));
}

fn reply_attributes(reply: ReplyAttr, node: Node, found: &FileAttr) {
    reply.attr(&attribute_lifetime(node, found.size), found);
}

/// Logs a request. The log shows what an unknown SQLite does, and tests count its lines.
macro_rules! note {
    ($name:literal, $($value:expr),*) => {
        tracing::trace!("request {} {:?}", $name, ($($value),*))
    };
}

/// Completes a reply with `$ok`, or with the error.
macro_rules! respond {
    ($reply:ident, $value:pat => $ok:expr) => {
        move |result: Result<_, Errno>| match result {
            Ok($value) => $ok,
            Err(errno) => $reply.error(errno),
        }
    };
}

impl ViewFilesystem {
    pub(crate) fn new(access: Access, views: OpenViews, sizes: Sizes, volume: Volume) -> Self {
        Self {
            access,
            names: Arc::new(Mutex::new(Names::new())),
            views: Arc::new(views),
            volume,
            sizes: Arc::new(sizes),
            dispatcher: Dispatcher::default(),
            handles: AtomicU64::new(0),
        }
    }

    fn resolve(&self, parent: INodeNo, name: &OsStr) -> Result<Node, Errno> {
        let resolve = |name| lock(&self.names).resolve(Node::of(parent), name);
        name.to_str().and_then(resolve).ok_or(Errno::ENOENT)
    }

    /// Runs `action` on the view of `node`, where it may wait for the cluster.
    fn with_view<T>(
        &self,
        node: Node,
        action: impl FnOnce(&mut View, Kind) -> view::Result<T> + Send + 'static,
        done: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        let action = |open: &Arc<OpenView>, kind| open.with(|view| action(view, kind));
        self.dispatch(Waits::Rarely, node, action, done);
    }

    fn dispatch<T>(
        &self,
        waits: Waits,
        node: Node,
        action: impl FnOnce(&Arc<OpenView>, Kind) -> Result<T, Errno> + Send + 'static,
        done: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        let Node::File(view, kind) = node else {
            return done(Err(Errno::EPERM));
        };
        match self.views.get(view) {
            Ok(open) => (self.dispatcher).run(waits, move || done(action(&open, kind))),
            Err(errno) => done(Err(errno)),
        }
    }

    fn describe(
        &self,
        request: &Request,
        node: Node,
        purpose: SizeUse,
        done: impl FnOnce(Result<FileAttr, Errno>) + Send + 'static,
    ) {
        let access = self.access;
        let (view, kind) = match node {
            Node::File(view, kind) if kind != Kind::Link => (view, kind),
            _ => return done(Ok(access.attributes(node, 0, SystemTime::UNIX_EPOCH))),
        };
        let parent = lock(&self.names).parent(view);
        if let (Some(parent), Kind::Database) = (parent, kind) {
            // SQLite compares its open file with its path, to see whether the file has moved.
            let (node, sizes, thread) =
                (Node::File(parent, kind), self.sizes.clone(), request.pid());
            return self.dispatcher.run(Waits::Rarely, move || {
                let size = sizes.report(view, thread);
                done(Ok(access.attributes(node, size, SystemTime::now())));
            });
        }
        let open = match self.views.get(view) {
            Ok(open) => open,
            Err(errno) => return done(Err(errno)),
        };
        let opened = open.opened;
        let describe = move |size: Option<u64>| {
            let size = size.ok_or(Errno::ENOENT)?;
            Ok(access.attributes(node, size, opened))
        };
        if kind == Kind::Index {
            return done(describe(Some(open.index.len())));
        }
        let size = move |view: &mut View, kind| match kind {
            Kind::Database => view.report_size(purpose).map(Some),
            _ => Ok(view.size(kind)),
        };
        self.with_view(node, size, move |size| done(size.and_then(describe)));
    }

    fn open_database(
        &self,
        view: u64,
        thread: u32,
        flags: OpenFlags,
        is_cached: bool,
        done: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        let is_read_only = flags.acc_mode() == OpenAccMode::O_RDONLY;
        if self.access.is_read_only && !is_read_only {
            return done(Err(Errno::EROFS));
        }
        let (sizes, names, views) = (self.sizes.clone(), self.names.clone(), self.views.clone());
        self.dispatcher.run(Waits::Rarely, move || {
            let opening = Opening {
                shape: sizes.known(),
                is_read_only,
                is_cached,
                told: sizes.take_told(view, thread),
                application: process_of(thread),
                generation: generation_of(thread),
            };
            let opened = lock(&names).claim(view).then(|| views.open(view, opening));
            done(opened.ok_or(Errno::EBUSY));
        });
    }

    /// Returns a new handle, and how the kernel must access the file.
    fn handle(&self, node: Node, is_cached: bool) -> (FileHandle, FopenFlags) {
        let flags = match node {
            Node::File(_, Kind::Database) if is_cached => FopenFlags::empty(),
            Node::File(_, Kind::Database) => FopenFlags::FOPEN_DIRECT_IO,
            Node::File(_, Kind::Index) => FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH,
            _ => FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_NOFLUSH,
        };
        (FileHandle(self.handles.fetch_add(1, Relaxed)), flags)
    }
}

impl Filesystem for ViewFilesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // A view relies on the order of the writes to its WAL.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        // The daemon reads ahead by itself. A limit below one page stops the kernel from doing so.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_READ);
        if config.set_max_readahead(1).is_err() || config.kernel_abi() < CACHING_VERSION_MIN {
            tracing::info!("reads don't use the kernel's cache, which needs Linux 5.10 or later");
            self.views.shared().caches.disable();
        }
        // Without the last flag, a change of the index's size would drop its cached contents.
        let flags = InitFlags::FUSE_POSIX_LOCKS
            | InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_EXPLICIT_INVAL_DATA;
        config.add_capabilities(flags).map_err(|missing| {
            io::Error::other(format!(
                "the kernel lacks {missing:?}; use Linux 5.2 or later"
            ))
        })
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        note!("lookup", name);
        match self.resolve(parent, name) {
            Ok(node) => {
                let done = respond!(reply, found => reply_entry(reply, node, found));
                self.describe(request, node, SizeUse::Kernel, done);
            }
            Err(errno) => reply.error(errno),
        }
    }

    fn getattr(&self, request: &Request, ino: INodeNo, file: Option<FileHandle>, reply: ReplyAttr) {
        let node = Node::of(ino);
        note!("getattr", node);
        // Even `fstat` passes no handle.
        let purpose = file.map_or(SizeUse::Stat, |_| SizeUse::Kernel);
        self.describe(
            request,
            node,
            purpose,
            respond!(reply, it => reply_attributes(reply, node, &it)),
        );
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
        let (node, access) = (Node::of(inode), self.access);
        note!("setattr", node, changes.size);
        // SQLite copies the database's owner and mode to its other files, which already have them.
        let Some(size) = changes.size else {
            let done = respond!(reply, it => reply_attributes(reply, node, &it));
            return self.describe(request, node, SizeUse::Kernel, done);
        };
        let truncate = move |view: &mut View, kind| view.truncate(kind, size);
        let found = move || access.attributes(node, size, SystemTime::now());
        let done = respond!(reply, () => reply.attr(&Duration::ZERO, &found()));
        self.with_view(node, truncate, done);
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        note!("readlink", Node::of(inode));
        match Node::of(inode) {
            Node::File(parent, Kind::Link) => {
                if let Ok(open) = self.views.get(parent) {
                    open.note_path_check();
                }
                let view = lock(&self.names).issue(parent);
                reply.data(file_name(view, Kind::Database).as_bytes());
            }
            _ => reply.error(Errno::EINVAL),
        }
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        self.volume.report_space(reply);
    }

    /// Lists no files, so that an archiver of the application's directory opens no view.
    fn readdir(&self, _: &Request, inode: INodeNo, _: FileHandle, at: u64, reply: ReplyDirectory) {
        self.volume.warn_of_listing();
        let mut reply = reply;
        for (next, name) in (1..).zip([".", ".."]) {
            if next > at && reply.add(inode, next, FileType::Directory, name) {
                break;
            }
        }
        reply.ok();
    }

    fn open(&self, request: &Request, inode: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let node = Node::of(inode);
        note!("open", node);
        // SQLite has resolved the link, and says so since 3.31. Programs that copy the file follow
        // the link, and could map the whole file if it were cached.
        let is_cached = flags.0 & O_NOFOLLOW != 0 && self.views.shared().caches.is_enabled();
        let (handle, access) = self.handle(node, is_cached);
        let done = respond!(reply, () => reply.opened(handle, access));
        match node {
            Node::File(view, Kind::Database) => {
                self.open_database(view, request.pid(), flags, is_cached, done);
            }
            Node::File(_, Kind::Wal) => {
                let open = |view: &mut View, _| {
                    view.open_wal();
                    Ok(())
                };
                self.with_view(node, open, done);
            }
            _ => done(Ok(())),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        note!("create", name);
        let Ok(node @ Node::File(_, Kind::Wal | Kind::Journal)) = self.resolve(parent, name) else {
            tracing::warn!(?name, "{}", explain_creation(name));
            return reply.error(Errno::EPERM);
        };
        let (handle, flags) = self.handle(node, false);
        let (lifetime, zero) = (Duration::ZERO, Generation(0));
        let found = self.access.attributes(node, 0, SystemTime::now());
        let done = respond!(reply, () => reply.created(&lifetime, &found, zero, handle, flags));
        self.with_view(node, |view, kind| view.set_exists(kind, true), done);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        note!("unlink", name);
        let done = respond!(reply, () => reply.ok());
        match self.resolve(parent, name) {
            Ok(node) => self.with_view(node, |view, kind| view.set_exists(kind, false), done),
            Err(errno) => done(Err(errno)),
        }
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let (node, length) = (Node::of(inode), length as usize);
        note!("read", node, offset, length);
        let done = move |result: Result<Vec<u8>, Errno>| match result {
            Ok(data) => reply.data(&data),
            Err(errno) => reply.error(errno),
        };
        if let Node::File(view, Kind::Index) = node {
            let open = self.views.get(view);
            return done(open.and_then(|open| open.index.read(offset, length).map_err(errno)));
        }
        let read = move |open: &Arc<OpenView>, kind| match kind {
            Kind::Database => open.with_locked_pages(|view, may_notify| {
                view.read_for_cache(offset, length, may_notify)
            }),
            _ => open.with(|view| view.read(kind, offset, length)),
        };
        self.dispatch(Waits::Rarely, node, read, done);
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let (node, length) = (Node::of(inode), data.len());
        note!("write", node, offset, length);
        let done = respond!(reply, () => reply.written(length.try_into().unwrap_or(u32::MAX)));
        if let Node::File(view, Kind::Index) = node {
            // The kernel may write the index back after its view has been closed.
            let written = (self.views.get(view)).map_or(Ok(()), |it| it.index.write(offset, data));
            return done(written.map_err(errno));
        }
        let data = data.to_vec();
        let write = move |open: &Arc<OpenView>, kind| match kind {
            Kind::Database => open.with_locked_pages(|view, may_notify| {
                view.write_from_cache(offset, &data, may_notify)
            }),
            _ => open.with(|view| view.write(kind, offset, &data)),
        };
        self.dispatch(Waits::Rarely, node, write, done);
    }

    /// Ends a transaction when its process closes the file or exits. A forked child may keep the
    /// file open for much longer.
    fn flush(&self, _: &Request, ino: INodeNo, _: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        let node = Node::of(ino);
        note!("flush", node);
        match node {
            Node::File(view, Kind::Database) if self.views.is_locked_by(view, owner.0) => {
                let abandon = |view: &mut View, _| {
                    view.abandon();
                    Ok(())
                };
                self.with_view(node, abandon, respond!(reply, () => reply.ok()));
            }
            _ => reply.ok(),
        }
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
        note!("release", Node::of(inode));
        reply.ok();
        if let Node::File(view, Kind::Database) = Node::of(inode)
            && let Some(closed) = self.views.remove(view)
        {
            self.dispatcher.run(Waits::Rarely, move || closed.close());
        }
    }

    fn getlk(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _: LockOwner,
        start: u64,
        end: u64,
        _: LockType,
        reply: ReplyLock,
    ) {
        note!("getlk", Node::of(inode), start);
        let find = move |view: &mut View, kind| {
            let is_locked = kind == Kind::Index && view.has_other_user(handle.0, start);
            Ok(if is_locked {
                LockType::Read
            } else {
                LockType::Unlock
            })
        };
        let done = respond!(reply, found => reply.locked(start, end, found, 0));
        self.with_view(Node::of(inode), find, done);
    }

    fn setlk(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let node = Node::of(inode);
        let lock = match kind {
            LockType::Read => Lock::Shared,
            LockType::Write => Lock::Exclusive,
            LockType::Unlock => Lock::None,
        };
        note!("setlk", node, start, end, lock);
        if let Node::File(view, Kind::Database) = node {
            self.views.set_owner(view, owner.0);
        }
        let change = move |view: &mut View, kind| match kind {
            Kind::Index => view.lock_index(handle.0, start..=end, lock, Instant::now),
            Kind::Database => {
                view.set_process(owner.0);
                view.lock_database(start, lock, Instant::now)
            }
            _ => Err(view::unknown("a lock on a journal")),
        };
        let waits = match (node, lock) {
            (Node::File(_, Kind::Index), Lock::Shared) => Waits::Often,
            _ => Waits::Rarely,
        };
        let change = move |open: &Arc<OpenView>, kind| open.with(|view| change(view, kind));
        self.dispatch(waits, node, change, respond!(reply, () => reply.ok()));
    }
}
