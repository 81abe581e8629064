//! The methods of all services, by their paths.

include!(concat!(env!("OUT_DIR"), "/methods.rs"));

macro_rules! with_paths {
    ($($methods:ident in $paths:ident),*) => {$(
        impl $methods {
            /// The method with this HTTP path.
            #[must_use]
            pub fn of(path: &str) -> Option<Self> {
                $paths.iter().find(|(_, known)| *known == path).map(|(method, _)| *method)
            }

            /// The HTTP path of the method.
            #[must_use]
            pub fn path(self) -> &'static str {
                let (_, path) = $paths[self as usize];
                path
            }

            /// All methods.
            pub fn all() -> impl Iterator<Item = Self> {
                $paths.iter().map(|(method, _)| *method)
            }
        }
    )*};
}

with_paths!(Method in PATHS, OwnMethod in OWN_PATHS);
