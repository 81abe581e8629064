//! The tokens with which users prove who they are, if the cluster uses etcd's simple tokens.
//!
//! A login goes through the log, so every member learns the token. Tokens are kept in memory only:
//! a member that restarts does not know the earlier ones, and the client logs in again.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use state::TokenChange;

/// The most tokens that are kept. Each costs a check of a password, so it takes an hour of logins
/// to reach this number with etcd's defaults, and tokens expire earlier. If it is reached, the
/// token that expires next is dropped.
const TOKENS_MAX: usize = 1 << 18;

/// How often expired tokens are removed. etcd's value.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// The valid tokens.
pub(crate) struct Tokens {
    /// How long a token is valid after its last use on this member.
    ttl: Duration,
    /// Times are measured from here, so that they fit into an atomic number.
    origin: Instant,
    valid: RwLock<Valid>,
}

#[derive(Default)]
struct Valid {
    tokens: HashMap<String, Token>,
    swept_ms: u64,
}

struct Token {
    user: Arc<str>,
    /// When the token expires, in milliseconds from the origin. Each use moves it.
    until_ms: AtomicU64,
}

impl Tokens {
    pub(crate) fn new(ttl: Duration) -> Self {
        Self { ttl, origin: Instant::now(), valid: RwLock::default() }
    }

    /// Applies changes from the log.
    pub(crate) fn change(&self, changes: Vec<TokenChange>) {
        self.change_at(Instant::now(), changes);
    }

    /// The user that has this token. Extends the token's life.
    pub(crate) fn user(&self, token: &str) -> Option<Arc<str>> {
        self.user_at(Instant::now(), token)
    }

    fn change_at(&self, now: Instant, changes: Vec<TokenChange>) {
        let now_ms = self.ms(now);
        let mut valid = self.valid.write();
        for change in changes {
            match change {
                TokenChange::AllEnded => valid.tokens.clear(),
                TokenChange::Granted { user, token } => {
                    valid.make_room(now_ms);
                    let until_ms = AtomicU64::new(self.ms(now + self.ttl));
                    valid.tokens.insert(token, Token { user: user.into(), until_ms });
                }
                TokenChange::UserEnded(user) => {
                    valid.tokens.retain(|_, token| *token.user != *user);
                }
            }
        }
    }

    fn user_at(&self, now: Instant, token: &str) -> Option<Arc<str>> {
        let valid = self.valid.read();
        let token = valid.tokens.get(token)?;
        if token.until_ms.load(Ordering::Relaxed) < self.ms(now) {
            return None;
        }
        token.until_ms.store(self.ms(now + self.ttl), Ordering::Relaxed);
        Some(Arc::clone(&token.user))
    }

    fn ms(&self, time: Instant) -> u64 {
        let since = time.saturating_duration_since(self.origin);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Valid {
    /// Removes expired tokens from time to time, and one more if there are too many.
    fn make_room(&mut self, now_ms: u64) {
        let until = |token: &Token| token.until_ms.load(Ordering::Relaxed);
        if now_ms.saturating_sub(self.swept_ms) >= SWEEP_EVERY.as_millis() as u64 {
            self.tokens.retain(|_, token| until(token) >= now_ms);
            self.swept_ms = now_ms;
        }
        if self.tokens.len() < TOKENS_MAX {
            return;
        }
        let next = self.tokens.iter().min_by_key(|(_, token)| until(token));
        if let Some(next) = next.map(|(token, _)| token.clone()) {
            self.tokens.remove(&next);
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
        let (tokens, start) = (Tokens::new(TTL), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        tokens.change_at(start, vec![granted("ann", "used"), granted("ann", "unused")]);
        assert_eq!(tokens.user_at(at(299), "used").as_deref(), Some("ann"));
        assert_eq!(tokens.user_at(at(598), "used").as_deref(), Some("ann"));
        assert_eq!(tokens.user_at(at(302), "unused"), None);
        assert_eq!(tokens.user_at(at(900), "used"), None);
        // The next login removes expired tokens.
        tokens.change_at(at(900), vec![granted("ann", "new")]);
        assert_eq!(tokens.valid.read().tokens.len(), 1);
    }

    #[test]
    fn tokens_end_with_the_password_and_with_authentication() {
        let tokens = Tokens::new(TTL);
        let known = || ["a", "b"].map(|token| tokens.user(token).is_some());
        tokens.change(vec![granted("ann", "a"), granted("bob", "b")]);
        assert_eq!(known(), [true, true]);
        tokens.change(vec![TokenChange::UserEnded("ann".into())]);
        assert_eq!(known(), [false, true]);
        tokens.change(vec![granted("ann", "a"), TokenChange::AllEnded]);
        assert_eq!(known(), [false, false]);
    }
}
