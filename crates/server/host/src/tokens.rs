//! Stores the auth tokens of logged-in users, if the cluster uses etcd's simple tokens.
//!
//! A login goes through the Raft log, so every member learns the token. Tokens are held only in
//! memory: a restarted member does not know earlier ones, and the client logs in again.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use state::TokenChange;

/// The maximum number of tokens. Each login costs a password check, so with etcd's defaults it
/// takes an hour of continuous logins to create this many, and tokens expire before that. At the
/// limit, the token that expires first is evicted.
const TOKENS_MAX: usize = 1 << 18;

/// How often expired tokens are removed. Same as in etcd.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The valid tokens.
pub(crate) struct SimpleTokens {
    /// How long a token is valid after its last use on this member.
    ttl: Duration,
    /// Times are measured from this instant, so that they fit into an atomic integer.
    origin: Instant,
    table: RwLock<TokenTable>,
}

#[derive(Default)]
struct TokenTable {
    tokens: HashMap<String, TokenEntry>,
    swept_ms: u64,
}

struct TokenEntry {
    user: Arc<str>,
    /// When the token expires, in milliseconds since `origin`. Each use extends it.
    expires_ms: AtomicU64,
}

impl SimpleTokens {
    pub(crate) fn new(ttl: Duration) -> Self {
        Self { ttl, origin: Instant::now(), table: RwLock::default() }
    }

    /// Applies the token changes that committed entries have caused.
    pub(crate) fn apply(&self, changes: Vec<TokenChange>) {
        self.apply_at(Instant::now(), changes);
    }

    /// Returns the user of a valid token, and extends the token's lifetime.
    pub(crate) fn user(&self, token: &str) -> Option<Arc<str>> {
        self.user_at(Instant::now(), token)
    }

    fn apply_at(&self, now: Instant, changes: Vec<TokenChange>) {
        let now_ms = self.millis_since_origin(now);
        let mut table = self.table.write();
        for change in changes {
            match change {
                TokenChange::AllEnded => table.tokens.clear(),
                TokenChange::Granted { user, token } => {
                    table.evict(now_ms);
                    let expires_ms = AtomicU64::new(self.millis_since_origin(now + self.ttl));
                    table.tokens.insert(token, TokenEntry { user: user.into(), expires_ms });
                }
                TokenChange::UserEnded(user) => {
                    table.tokens.retain(|_, token| *token.user != *user);
                }
            }
        }
    }

    fn user_at(&self, now: Instant, token: &str) -> Option<Arc<str>> {
        let table = self.table.read();
        let token = table.tokens.get(token)?;
        if token.expires_ms.load(Ordering::Relaxed) < self.millis_since_origin(now) {
            return None;
        }
        token.expires_ms.store(self.millis_since_origin(now + self.ttl), Ordering::Relaxed);
        Some(Arc::clone(&token.user))
    }

    fn millis_since_origin(&self, time: Instant) -> u64 {
        let elapsed = time.saturating_duration_since(self.origin);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }
}

impl TokenTable {
    /// Removes the expired tokens, at most once per [`SWEEP_INTERVAL`]. If the table is still full,
    /// also evicts the token that expires first.
    fn evict(&mut self, now_ms: u64) {
        let expiry = |token: &TokenEntry| token.expires_ms.load(Ordering::Relaxed);
        if now_ms.saturating_sub(self.swept_ms) >= SWEEP_INTERVAL.as_millis() as u64 {
            self.tokens.retain(|_, token| expiry(token) >= now_ms);
            self.swept_ms = now_ms;
        }
        if self.tokens.len() < TOKENS_MAX {
            return;
        }
        let first_to_expire = self.tokens.iter().min_by_key(|(_, token)| expiry(token));
        if let Some(first_to_expire) = first_to_expire.map(|(token, _)| token.clone()) {
            self.tokens.remove(&first_to_expire);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    fn granted(user: &str, token: &str) -> TokenChange {
        TokenChange::Granted { user: user.into(), token: token.into() }
    }

    #[test]
    fn a_token_expires_unless_it_is_used() {
        let tokens = SimpleTokens::new(TTL);
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        tokens.apply_at(start, vec![granted("ann", "used"), granted("ann", "unused")]);
        assert_eq!(tokens.user_at(at(299), "used").as_deref(), Some("ann"));
        assert_eq!(tokens.user_at(at(598), "used").as_deref(), Some("ann"));
        assert_eq!(tokens.user_at(at(302), "unused"), None);
        assert_eq!(tokens.user_at(at(900), "used"), None);
        // The next login removes expired tokens.
        tokens.apply_at(at(900), vec![granted("ann", "new")]);
        assert_eq!(tokens.table.read().tokens.len(), 1);
    }

    #[test]
    fn tokens_are_invalidated_per_user_or_all_at_once() {
        let tokens = SimpleTokens::new(TTL);
        let validity = || ["a", "b"].map(|token| tokens.user(token).is_some());
        tokens.apply(vec![granted("ann", "a"), granted("bob", "b")]);
        assert_eq!(validity(), [true, true]);
        tokens.apply(vec![TokenChange::UserEnded("ann".into())]);
        assert_eq!(validity(), [false, true]);
        tokens.apply(vec![granted("ann", "a"), TokenChange::AllEnded]);
        assert_eq!(validity(), [false, false]);
    }
}
