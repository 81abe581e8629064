//! Captures call stacks, and resolves their addresses to function names.

#![expect(unsafe_code, reason = "a signal handler cannot take the lock of `backtrace::trace`")]

use std::cell::Cell;
use std::ptr;
use std::sync::atomic::{Ordering, compiler_fence};

/// The maximum stack depth, as in Go. Only the innermost frames are kept.
const FRAMES_MAX: usize = 128;

/// The maximum number of distinct stacks in one profile. That many stacks use 16 MiB. Additional
/// stacks are counted as [`Stack::EMPTY`].
pub(crate) const STACKS_MAX: usize = 1 << 14;

/// The name for an address that cannot be resolved.
const UNKNOWN: &str = "(unknown)";

thread_local! {
    /// Set while this thread must not take samples. It has no destructor or lazy initialization, so
    /// allocators and signal handlers can use it.
    static IS_SAMPLING_SUSPENDED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` with sampling disabled on this thread. Returns `None` without running it if the
/// thread is already inside such a call, because it may then hold a lock of the heap profiler or
/// the unwinder.
pub(crate) fn without_sampling<T>(work: impl FnOnce() -> T) -> Option<T> {
    if IS_SAMPLING_SUSPENDED.replace(true) {
        return None;
    }
    // The fences keep the compiler from moving `work` across the flag updates, which a signal
    // handler on this thread could observe.
    compiler_fence(Ordering::SeqCst);
    let result = work();
    compiler_fence(Ordering::SeqCst);
    IS_SAMPLING_SUSPENDED.set(false);
    Some(result)
}

/// A call stack: return addresses, innermost first, padded with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stack([usize; FRAMES_MAX]);

impl Stack {
    pub(crate) const EMPTY: Self = Self([0; FRAMES_MAX]);

    /// Captures the callers of the stack frame that contains `frame_address`. Does not allocate.
    /// Must be called inside [`without_sampling`].
    pub(crate) fn capture_above(frame_address: usize) -> Self {
        let mut stack = Self::EMPTY;
        let mut depth = 0;
        let visit = |frame: &backtrace::Frame| {
            if frame.sp().addr() > frame_address {
                stack.0[depth] = frame.ip().addr();
                depth += 1;
            }
            depth < FRAMES_MAX
        };
        // SAFETY: Only the Windows unwinder needs synchronization between threads, and this crate
        // is Unix-only. `visit` does not panic, because the walk stops when the array is full.
        unsafe { backtrace::trace_unsynchronized(visit) };
        stack
    }

    /// Captures the stack that a signal interrupted. The kernel stores the handler's `context` on
    /// the stack, so its address separates the handler's frames from the interrupted ones.
    pub(crate) fn capture_interrupted(context: usize) -> Self {
        let mut stack = Self::capture_above(context);
        // `resolve_address` subtracts one from a return address to find the call instruction. This
        // address is the interrupted instruction itself, so add one to compensate.
        stack.0[0] += 1;
        stack
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = usize> {
        self.0.into_iter().take_while(|address| *address != 0)
    }
}

/// A location in the source code. Without debug information, only the function is known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SourceLocation {
    pub(crate) function: String,
    pub(crate) file: String,
    pub(crate) line: u32,
}

/// Resolves a return address to its source locations, inlined functions first. Reads the binary's
/// debug information.
pub(crate) fn resolve_address(address: usize) -> Vec<SourceLocation> {
    let mut locations = Vec::new();
    without_sampling(|| {
        backtrace::resolve(ptr::without_provenance_mut(address), |symbol| {
            let Some(name) = symbol.name().map(|name| format!("{name:#}")) else { return };
            let file = symbol.filename().map(|file| file.display().to_string()).unwrap_or_default();
            let function = qualify_name(&name, &file).unwrap_or(name);
            locations.push(SourceLocation { function, file, line: symbol.lineno().unwrap_or(0) });
        });
    });
    if locations.is_empty() {
        locations
            .push(SourceLocation { function: UNKNOWN.to_owned(), ..SourceLocation::default() });
    }
    locations
}

/// Looks up the function that contains each address, and returns pairs of address and function
/// name. Unknown addresses are omitted. Reads the binary's debug information.
#[must_use]
pub fn resolve_function_names(addresses: &[usize]) -> Vec<(usize, String)> {
    let resolved = addresses.iter().filter_map(|address| {
        // Add one, because `resolve_address` looks up the byte before its argument.
        let function = resolve_address(address.checked_add(1)?).pop()?.function;
        (function != UNKNOWN).then_some((*address, function))
    });
    let resolved = resolved.collect();
    clear_symbol_cache();
    resolved
}

/// Frees the debug information that [`resolve_address`] has loaded.
pub(crate) fn clear_symbol_cache() {
    without_sampling(backtrace::clear_symbol_cache);
}

/// Prefixes a bare function name, such as `poll`, with the crate and module derived from its file.
/// Line-tables-only debug information has such names. Returns `None` if the name is already
/// qualified, or the file is not in a Rust crate.
fn qualify_name(name: &str, file: &str) -> Option<String> {
    let name = name.split('<').next().filter(|name| !name.is_empty() && !name.contains("::"))?;
    let (directory, module) = file.strip_suffix(".rs")?.rsplit_once("/src/")?;
    let name_parts = directory.rsplit('/').next()?.split('-');
    let without_version: Vec<&str> = name_parts.take_while(|word| !word.contains('.')).collect();
    let modules = module.split('/').filter(|module| !matches!(*module, "lib" | "main" | "mod"));
    let path: Vec<&str> = modules.chain([name]).collect();
    Some(format!("{}::{}", without_version.join("_"), path.join("::")))
}

#[cfg(test)]
mod tests {
    use super::qualify_name;

    #[test]
    fn bare_names_get_the_module_of_their_file() {
        for (name, file, expected) in [
            ("put", "crates/server/api/src/kv.rs", Some("api::kv::put")),
            ("get<a::B>", "/src/lsm-tree-3.1.10/src/tree/mod.rs", Some("lsm_tree::tree::get")),
            ("a::b", "/a/src/lib.rs", None),
            ("<A as B>::c", "/a/src/lib.rs", None),
            ("mi_free", "/mimalloc/src/free.c", None),
        ] {
            assert_eq!(qualify_name(name, file).as_deref(), expected);
        }
    }
}
