//! Calls that a layer passes on unchanged.

/// Defines methods of a service that call the same methods of a field, here `self.upstream.kv`.
///
/// ```
/// # use proto::etcdserverpb as pb;
/// struct ReadOnly {
///     upstream: services::Services,
/// }
///
/// impl services::Kv for ReadOnly {
///     services::forward! {
///         upstream.kv;
///         range(pb::RangeRequest) -> pb::RangeResponse;
///     }
/// }
/// ```
#[macro_export]
macro_rules! forward {
    ($($field:ident).+;) => {};
    ($($field:ident).+; $function:ident($request:ty) -> $answer:ty; $($rest:tt)*) => {
        // `async_trait` gives each method this signature.
        fn $function<'life0, 'life1, 'async_trait>(
            &'life0 self,
            caller: &'life1 $crate::Caller,
            request: $request,
        ) -> ::std::pin::Pin<
            Box<dyn Future<Output = Result<$answer, $crate::Status>> + Send + 'async_trait>,
        >
        where
            'life0: 'async_trait,
            'life1: 'async_trait,
            Self: 'async_trait,
        {
            self.$($field).+.$function(caller, request)
        }

        $crate::forward! { $($field).+; $($rest)* }
    };
}
