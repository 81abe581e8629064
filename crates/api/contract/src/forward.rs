//! A macro for middleware: a service that wraps another one, and forwards some methods unchanged.

/// Defines service methods that delegate to the same methods on a field, here `self.upstream.kv`.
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
    ($($field:ident).+; $function:ident($request:ty) -> $response:ty; $($rest:tt)*) => {
        // This is the signature that `async_trait` generates for each method.
        fn $function<'life0, 'life1, 'async_trait>(
            &'life0 self,
            caller: &'life1 $crate::Caller,
            request: $request,
        ) -> ::std::pin::Pin<
            Box<dyn Future<Output = Result<$response, $crate::Status>> + Send + 'async_trait>,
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
