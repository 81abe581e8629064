//! Enums of all gRPC methods, with conversions from and to their HTTP paths.
//!
//! `cargo xtask protos` generates the enums and the tables of paths. [`Method`] has etcd's methods
//! and those of etcdd's `Inspect` and `Repair` services. [`OwnMethod`] has the methods of etcdd's
//! administrative services, which bypass client failover, rate limits and etcd's gRPC metrics.

include!("../generated/methods.rs");

macro_rules! with_paths {
    ($($methods:ident in $paths:ident),*) => {$(
        impl $methods {
            /// Returns the method with the given HTTP path.
            #[must_use]
            pub fn of(path: &str) -> Option<Self> {
                $paths.iter().find(|(_, known)| *known == path).map(|(method, _)| *method)
            }

            /// Returns the method's HTTP path.
            #[must_use]
            pub fn path(self) -> &'static str {
                let (_, path) = $paths[self as usize];
                path
            }

            /// Returns all methods.
            pub fn all() -> impl Iterator<Item = Self> {
                $paths.iter().map(|(method, _)| *method)
            }
        }
    )*};
}

with_paths!(Method in PATHS, OwnMethod in OWN_PATHS);
