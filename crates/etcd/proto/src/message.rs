//! A literal for messages that can grow.

/// Makes a `#[non_exhaustive]` message with these fields. The others have their defaults.
///
/// ```
/// let request = proto::message!(proto::autopilotpb::DrainRequest { member: 7 });
/// assert!(!request.undo);
/// ```
#[macro_export]
macro_rules! message {
    ($message:ty { $($field:ident: $value:expr),+ $(,)? }) => {{
        let mut message = <$message>::default();
        $(message.$field = $value;)+
        message
    }};
}
