//! A macro that replaces struct literals for `#[non_exhaustive]` messages.

/// Creates a `#[non_exhaustive]` message with the given fields. All other fields have their
/// defaults.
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
