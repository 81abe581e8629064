//! Password hashing with bcrypt.
//!
//! A hash takes tens of milliseconds of CPU time. So hashes are computed on Tokio's blocking
//! threads with limited concurrency, which leaves the other CPUs free for requests.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use bcrypt::Version;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tracing::warn;
use zeroize::Zeroizing;

use crate::{Error, random};

const COST_MIN: u32 = 4;
const COST_MAX: u32 = 31;
const COST_DEFAULT: u32 = 10;

/// The maximum length of a password that can be hashed. Verification ignores any bytes beyond this
/// length.
const PASSWORD_BYTES_MAX: usize = 72;

/// The maximum number of queued requests. All clients authenticate at once after a restart, so the
/// limit exceeds the usual number of clients. A queued request uses less than 1 KiB.
const WAITING_MAX: usize = 4096;

/// A password. Its memory is zeroed when the last clone is dropped.
#[derive(Clone)]
pub struct Password(Arc<Zeroizing<Vec<u8>>>);

impl Password {
    /// Takes ownership of a password, and zeroes the argument's buffer.
    #[must_use]
    pub fn new(password: impl Into<Vec<u8>>) -> Self {
        let password = Zeroizing::new(password.into());
        // One byte beyond the limit is enough to detect that a password is too long.
        let length = password.len().min(PASSWORD_BYTES_MAX + 1);
        Self(Arc::new(Zeroizing::new(password[..length].to_vec())))
    }
}

/// Hashes and verifies passwords.
pub struct Passwords {
    cost: u32,
    /// A hash with the configured cost that matches no known password. Unknown users are checked
    /// against it.
    decoy_hash: String,
    /// Limits how many hashes are computed concurrently.
    hash_permits: Arc<Semaphore>,
    /// Limits how many requests are hashing or waiting to hash.
    queue_permits: Arc<Semaphore>,
}

impl Passwords {
    /// Creates a hasher with this bcrypt cost, or with 10 if `cost` is outside 4..=31. At most half
    /// of the CPUs hash concurrently.
    #[must_use]
    pub fn new(cost: u64) -> Self {
        let valid_cost =
            u32::try_from(cost).ok().filter(|cost| (COST_MIN..=COST_MAX).contains(cost));
        if valid_cost.is_none() {
            warn!(
                "min-cost" = COST_MIN,
                "max-cost" = COST_MAX,
                "default-cost" = COST_DEFAULT,
                "given-cost" = cost,
                "use default bcrypt cost instead of the invalid given cost"
            );
        }
        let cpus = thread::available_parallelism().map_or(1, usize::from);
        Self::with_limits(valid_cost.unwrap_or(COST_DEFAULT), (cpus / 2).max(1), WAITING_MAX)
    }

    fn with_limits(cost: u32, concurrency: usize, waiting: usize) -> Self {
        // A dot encodes zero in bcrypt's Base64 alphabet.
        let decoy_hash = format!("$2a${cost:02}${}", ".".repeat(53));
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        Self {
            cost,
            decoy_hash,
            hash_permits: semaphore(concurrency),
            queue_permits: semaphore(concurrency + waiting),
        }
    }

    /// Hashes a password, in the format that etcd stores.
    ///
    /// # Errors
    ///
    /// Returns [`Error::PasswordTooLong`] above 72 bytes, or [`Error::Busy`] if the queue is full.
    pub async fn hash(&self, password: &Password) -> Result<String, Error> {
        if password.0.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let password = password.clone();
        let cost = self.cost;
        let hash = move || {
            let hash = bcrypt::hash_with_salt(&password.0[..], cost, random::bytes());
            hash.expect("the cost is in the allowed range").format_for_version(Version::TwoA)
        };
        self.run_blocking(hash).await
    }

    /// Returns whether `password` matches `hash`. A malformed hash matches no password.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Busy`] if the queue is full.
    pub async fn matches(&self, password: &Password, hash: &[u8]) -> Result<bool, Error> {
        let Ok(hash) = str::from_utf8(hash) else { return Ok(false) };
        let password = password.clone();
        let hash = hash.to_owned();
        self.run_blocking(move || bcrypt::verify(&password.0[..], &hash).unwrap_or(false)).await
    }

    /// Runs a dummy check that takes as long as [`matches`](Self::matches). Call it for an unknown
    /// user, so that the response time does not reveal which users exist.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Busy`] if the queue is full.
    pub async fn simulate_password_check(&self, password: &Password) -> Result<(), Error> {
        self.matches(password, self.decoy_hash.as_bytes()).await.map(drop)
    }

    /// Waits for a permit, and runs `function` on a blocking thread. If the request is canceled,
    /// the function still runs to completion, and holds its permits until then.
    async fn run_blocking<T: Send + 'static>(
        &self,
        function: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let queue_permit =
            Arc::clone(&self.queue_permits).try_acquire_owned().map_err(|_| Error::Busy)?;
        let hash_permit =
            Arc::clone(&self.hash_permits).acquire_owned().await.map_err(|_| Error::Busy)?;
        let task = spawn_blocking(move || {
            let _permits = (queue_permit, hash_permit);
            function()
        });
        task.await.or_else(|error| match error.try_into_panic() {
            Ok(panic) => resume_unwind(panic),
            // The runtime is shutting down.
            Err(_) => Err(Error::Busy),
        })
    }
}

#[cfg(test)]
mod tests {
    //! Tests of compatibility with Go's bcrypt, and of the request limits.

    use std::future::poll_fn;
    use std::pin::pin;
    use std::task::Poll;

    use super::*;

    /// Hashes that golang.org/x/crypto v0.58.0 computed with `GenerateFromPassword(password, 4)`.
    const GO_HASHES: [(&str, &str); 4] = [
        ("", "$2a$04$ChxEXdxoUkZ2cTzumS.b0uV4b2MW1i6E.Y3AwzcRCmrEmrukY.3cq"),
        ("allmine", "$2a$04$yU2GFnTr9QLTdIHgeNtG3.EBeyqDwgxAcGyHjODYIkRtD26zP7JBq"),
        ("p\0é", "$2a$04$210v9v7Udb.Spfudoa9UDOYlJgWVC2alX7zsg4T/vFH48elte.4JS"),
        (
            "012345678901234567890123456789012345678901234567890123456789012345678901",
            "$2a$04$LILd3T5Ui3emWl6mGUw7yOQLOhpy81qLLeo724M6.bJ0V10V9ry5G",
        ),
    ];

    #[tokio::test]
    async fn hashes_are_compatible_with_go() {
        let passwords = Passwords::new(4);
        for (text, hash) in GO_HASHES {
            let password = Password::new(text);
            assert_eq!(passwords.matches(&password, hash.as_bytes()).await, Ok(true), "{text:?}");
            let own_hash = passwords.hash(&password).await.expect("the password is short enough");
            assert!(own_hash.starts_with("$2a$04$") && own_hash.len() == hash.len(), "{own_hash}");
            for (other, _) in GO_HASHES {
                let matches = passwords.matches(&Password::new(other), own_hash.as_bytes()).await;
                assert_eq!(matches, Ok(other == text), "{text:?} {other:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_password_over_72_bytes_cannot_be_hashed() {
        let passwords = Passwords::new(4);
        let (text, hash) = GO_HASHES[3];
        let long = Password::new(format!("{text}2 and more"));
        assert_eq!(passwords.hash(&long).await, Err(Error::PasswordTooLong));
        // As in Go, only the first 72 bytes are compared.
        assert_eq!(passwords.matches(&long, hash.as_bytes()).await, Ok(true));
    }

    #[tokio::test]
    async fn malformed_hashes_match_no_password() {
        let (text, hash) = GO_HASHES[1];
        let malformed = [
            b"".to_vec(),
            b"$2a$04$".to_vec(),
            vec![0xff; 60],
            hash[1..].into(),
            hash.replace("$04$", "$03$").into(),
            hash.replace("$04$", "$32$").into(),
            hash.replace("$04$", "$xx$").into(),
        ];
        for hash in malformed {
            let matches = Passwords::new(4).matches(&Password::new(text), &hash).await;
            assert_eq!(matches, Ok(false), "{}", String::from_utf8_lossy(&hash));
        }
    }

    #[tokio::test]
    async fn hashing_runs_at_normal_scheduling_priority() {
        let niceness = || rustix::process::getpriority_process(None).expect("the thread exists");
        assert_eq!(Passwords::new(4).run_blocking(niceness).await, Ok(niceness()));
    }

    #[test]
    fn the_cost_is_configurable() {
        for (configured, cost) in [(3, 10), (4, 4), (12, 12), (31, 31), (32, 10), (u64::MAX, 10)] {
            let passwords = Passwords::new(configured);
            let decoy_hash =
                passwords.decoy_hash.parse::<bcrypt::HashParts>().map(|hash| hash.get_cost());
            assert_eq!((passwords.cost, decoy_hash.ok()), (cost, Some(cost)), "{configured}");
        }
    }

    #[tokio::test]
    async fn requests_are_rejected_when_the_queue_is_full() {
        let passwords = Passwords::with_limits(4, 1, 1);
        let password = Password::new("allmine");
        let hash_permit = Arc::clone(&passwords.hash_permits).acquire_owned().await;
        let queue_permit = Arc::clone(&passwords.queue_permits).acquire_owned().await;
        {
            let mut waiting = pin!(passwords.simulate_password_check(&password));
            let first = poll_fn(|context| Poll::Ready(waiting.as_mut().poll(context))).await;
            assert_eq!(first, Poll::Pending);
            assert_eq!(passwords.simulate_password_check(&password).await, Err(Error::Busy));
            assert_eq!(passwords.hash(&password).await, Err(Error::Busy));
            drop((hash_permit, queue_permit));
            assert_eq!(waiting.await, Ok(()));
        }
        assert_eq!(passwords.matches(&password, GO_HASHES[1].1.as_bytes()).await, Ok(true));
    }
}
