//! Lets the owner of some connections decide whether changed TLS files may close them.

use tokio::sync::{mpsc, oneshot};

/// The requests of a [`CloseApproval`]. The owner sends `true` to let the connections close.
pub type CloseRequests = mpsc::Receiver<oneshot::Sender<bool>>;

/// Asks for the approval to close the connections that changed files distrust. Clones are equal.
#[derive(Clone, Debug)]
pub struct CloseApproval(mpsc::Sender<oneshot::Sender<bool>>);

impl CloseApproval {
    /// Creates an approval, and the receiver of its requests.
    #[must_use]
    pub fn channel() -> (Self, CloseRequests) {
        let (sender, requests) = mpsc::channel(1);
        (Self(sender), requests)
    }

    /// Waits for the owner's decision. Without an owner, the connections stay open.
    pub(crate) async fn is_granted(&self) -> bool {
        let (sender, decision) = oneshot::channel();
        self.0.send(sender).await.is_ok() && decision.await == Ok(true)
    }
}

impl PartialEq for CloseApproval {
    fn eq(&self, other: &Self) -> bool {
        self.0.same_channel(&other.0)
    }
}
