//! Call stacks, and the names of their functions.

#![expect(unsafe_code, reason = "a signal handler cannot take the lock of `backtrace::trace`")]

use std::cell::Cell;
use std::ptr;
use std::sync::atomic::{Ordering, compiler_fence};

/// The innermost frames of a stack that are kept. Go keeps as many.
const FRAMES_MAX: usize = 128;

/// Different stacks in one profile. They take 16 MiB. Further ones count as [`Stack::EMPTY`].
pub(crate) const STACKS_MAX: usize = 1 << 14;

/// The name for an address that belongs to no function.
const UNKNOWN: &str = "(unknown)";

thread_local! {
    /// Has no destructor and needs no initialization, so allocators and signal handlers can use it.
    static IS_UNSAMPLED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, during which this thread takes no samples. Returns `None` if the thread is already
/// inside such a call. It may then hold a lock of the heap profile or of the unwinder.
pub(crate) fn unsampled<T>(work: impl FnOnce() -> T) -> Option<T> {
    if IS_UNSAMPLED.replace(true) {
        return None;
    }
    // The fences order the flag and the work for a signal handler on this thread.
    compiler_fence(Ordering::SeqCst);
    let result = work();
    compiler_fence(Ordering::SeqCst);
    IS_UNSAMPLED.set(false);
    Some(result)
}

/// Return addresses, the innermost first, followed by zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stack([usize; FRAMES_MAX]);

impl Stack {
    pub(crate) const EMPTY: Self = Self([0; FRAMES_MAX]);

    /// The callers of the frame that contains the address `marker`. Does not allocate. Must be
    /// called inside [`unsampled`].
    pub(crate) fn capture_above(marker: usize) -> Self {
        let (mut stack, mut depth) = (Self::EMPTY, 0);
        let visit = |frame: &backtrace::Frame| {
            if frame.sp().addr() > marker {
                stack.0[depth] = frame.ip().addr();
                depth += 1;
            }
            depth < FRAMES_MAX
        };
        // SAFETY: Only the unwinder of Windows needs a lock between threads, and this crate is for
        // Unix. `visit` does not panic, because the walk ends when the array is full.
        unsafe { backtrace::trace_unsynchronized(visit) };
        stack
    }

    /// The same for a signal handler, whose context the kernel stores on the stack.
    pub(crate) fn capture_interrupted(context: usize) -> Self {
        let mut stack = Self::capture_above(context);
        // `places` looks at the instruction before a return address, but this is not one.
        stack.0[0] += 1;
        stack
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = usize> {
        self.0.into_iter().take_while(|address| *address != 0)
    }
}

/// A place in the source code. Without debug information, only the function is known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SourceLocation {
    pub(crate) function: String,
    pub(crate) file: String,
    pub(crate) line: u32,
}

/// The places of a return address: those in inlined functions first. Reads the program's file.
pub(crate) fn resolve_address(address: usize) -> Vec<SourceLocation> {
    let mut locations = Vec::new();
    unsampled(|| {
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

/// The addresses that are in a function, each with its name. Reads the program's file.
#[must_use]
pub fn functions(addresses: &[usize]) -> Vec<(usize, String)> {
    let named = addresses.iter().filter_map(|address| {
        // `resolve_address` looks at the byte before its address.
        let function = resolve_address(address.checked_add(1)?).pop()?.function;
        (function != UNKNOWN).then_some((*address, function))
    });
    let named = named.collect();
    clear_symbol_cache();
    named
}

/// Frees the debug information that [`resolve_address`] has read.
pub(crate) fn clear_symbol_cache() {
    unsampled(backtrace::clear_symbol_cache);
}

/// Debug information with only line tables has bare names, such as `poll`. This derives the crate
/// and the module from the file. `None` if the name has them, or the file is not in a Rust crate.
fn qualify_name(name: &str, file: &str) -> Option<String> {
    let name = name.split('<').next().filter(|name| !name.is_empty() && !name.contains("::"))?;
    let (directory, module) = file.strip_suffix(".rs")?.rsplit_once("/src/")?;
    let words = directory.rsplit('/').next()?.split('-');
    let without_version: Vec<&str> = words.take_while(|word| !word.contains('.')).collect();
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
