//! Installs the server's global allocator, mimalloc, in the binary that links this crate.
//!
//! A request's messages are allocated on one thread and freed on another. With the system
//! allocator, these cross-thread allocations account for a fifth of the time of a put.
//!
//! Every allocation runs this code, so it has its own crate, which is optimized for speed. The rest
//! of the binary's code is optimized for size.

mod global;
