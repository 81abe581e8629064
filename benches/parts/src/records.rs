//! Generates records like those in a member's keyspace.

use fastrand::Rng;

/// The number of keys. Their records do not fit into the engines' caches.
pub const KEYS: u64 = 100_000;
/// The number of records in a page.
pub const PAGE: usize = 500;
/// The size of a value.
const VALUE_BYTES: usize = 256;

/// A put, as its big-endian revision, its key and its value.
pub type Put = ([u8; 8], Vec<u8>, Vec<u8>);

/// Returns the key with this number, in the format of a Kubernetes pod key.
pub fn key(number: u64) -> Vec<u8> {
    format!("/registry/pods/default/{number:08}").into_bytes()
}

/// A generator of records. It produces the same records in every run.
#[derive(Debug)]
pub struct Records {
    rng: Rng,
    revision: u64,
}

impl Default for Records {
    fn default() -> Self {
        Self { rng: Rng::with_seed(1), revision: 0 }
    }
}

impl Records {
    /// Returns a random key.
    pub fn random_key(&mut self) -> Vec<u8> {
        key(self.rng.u64(..KEYS))
    }

    /// Returns a put of this key, with a random, incompressible value.
    pub fn put(&mut self, key: Vec<u8>) -> Put {
        self.revision += 1;
        let mut value = vec![0; VALUE_BYTES];
        self.rng.fill(&mut value);
        (self.revision.to_be_bytes(), key, value)
    }

    /// Returns `len` puts of random keys.
    pub fn puts(&mut self, len: usize) -> Vec<Put> {
        (0..len)
            .map(|_| {
                let key = self.random_key();
                self.put(key)
            })
            .collect()
    }
}
