//! Generates records like those in a member's keyspace.

use fastrand::Rng;

/// How many keys exist. They do not fit into the engines' caches.
pub const KEYS: u64 = 100_000;
/// How many records a page contains.
pub const PAGE: usize = 500;
/// The length of a value.
const VALUE_BYTES: usize = 256;

/// A put: its revision, the key, and the value.
pub type Put = ([u8; 8], Vec<u8>, Vec<u8>);

/// The key with this number, in the form of Kubernetes.
pub fn key(number: u64) -> Vec<u8> {
    format!("/registry/pods/default/{number:08}").into_bytes()
}

/// A generator of records. It returns the same records in each run.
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
    /// A random key.
    pub fn random_key(&mut self) -> Vec<u8> {
        key(self.rng.u64(..KEYS))
    }

    /// A put of this key, with a random value that cannot be compressed.
    pub fn put(&mut self, key: Vec<u8>) -> Put {
        self.revision += 1;
        let mut value = vec![0; VALUE_BYTES];
        self.rng.fill(&mut value);
        (self.revision.to_be_bytes(), key, value)
    }

    /// This number of puts of random keys.
    pub fn puts(&mut self, len: usize) -> Vec<Put> {
        (0..len)
            .map(|_| {
                let key = self.random_key();
                self.put(key)
            })
            .collect()
    }
}
