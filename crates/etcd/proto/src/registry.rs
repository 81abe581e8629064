//! The rules of the autopilot's replicated state.

use alloc::string::String;
use alloc::vec::Vec;

use crate::autopilotpb::{Registry, Token};

impl Registry {
    /// The limit of the encoding. Each change is an entry with the whole registry. This is enough
    /// for about 3,000 certificates.
    pub const BYTES_MAX: usize = 256 << 10;

    /// Whether a member with this name belongs into the cluster.
    #[must_use]
    pub fn wants(&self, name: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|wanted| wanted == name)
    }

    /// The registry of a cluster that is restored from this one; `None` if nothing remains.
    #[must_use]
    pub fn for_snapshot(&self) -> Option<Self> {
        let origin = if self.history.is_empty() { &self.restored_from } else { &self.history };
        let kept = Self {
            replaced: Vec::new(),
            drained: Vec::new(),
            history: String::new(),
            restored_from: origin.clone(),
            ..self.clone()
        };
        (kept != Self { version: self.version, ..Self::default() }).then_some(kept)
    }
}

impl Token {
    /// The name under which an operator lists and revokes the token.
    #[must_use]
    pub fn id(&self) -> &str {
        self.hash.get(..12).unwrap_or(&self.hash)
    }
}
