//! A wrapper for tonic's codec that records the number and size of the messages in a stream.

use std::sync::Arc;

use bytes::{Buf, BufMut};
use port::Hooks;
use proto::Method;
use services::Connection;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::monitor::CallMetrics;

/// The metrics and hooks to which one stream reports its messages.
#[derive(Clone)]
pub(crate) struct StreamCounters {
    pub(crate) call_metrics: Arc<CallMetrics>,
    pub(crate) hooks: Arc<dyn Hooks>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) method: Method,
}

impl StreamCounters {
    pub(crate) fn record_sent(&self, bytes: usize) {
        self.call_metrics.record_stream_sent(self.method, bytes);
        self.hooks.sent(&self.connection, bytes);
    }

    fn record_received(&self, bytes: usize) {
        self.call_metrics.record_stream_received(self.method, bytes);
        self.hooks.received(&self.connection, bytes);
    }
}

/// A codec, encoder or decoder that counts the messages that pass through it.
pub(crate) struct CountingCodec<C> {
    codec: C,
    counters: StreamCounters,
}

impl<C> CountingCodec<C> {
    pub(crate) fn new(codec: C, counters: StreamCounters) -> Self {
        Self { codec, counters }
    }

    fn wrap_encoder_or_decoder<H>(&mut self, make: impl FnOnce(&mut C) -> H) -> CountingCodec<H> {
        CountingCodec { codec: make(&mut self.codec), counters: self.counters.clone() }
    }
}

impl<C: Codec> Codec for CountingCodec<C> {
    type Encode = C::Encode;
    type Decode = C::Decode;
    type Encoder = CountingCodec<C::Encoder>;
    type Decoder = CountingCodec<C::Decoder>;

    fn encoder(&mut self) -> Self::Encoder {
        self.wrap_encoder_or_decoder(C::encoder)
    }

    fn decoder(&mut self) -> Self::Decoder {
        self.wrap_encoder_or_decoder(C::decoder)
    }
}

impl<E: Encoder<Error = Status>> Encoder for CountingCodec<E> {
    type Item = E::Item;
    type Error = Status;

    fn encode(&mut self, item: E::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let capacity = buffer.remaining_mut();
        self.codec.encode(item, buffer)?;
        self.counters.record_sent(capacity - buffer.remaining_mut());
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.codec.buffer_settings()
    }
}

impl<D: Decoder<Error = Status>> Decoder for CountingCodec<D> {
    type Item = D::Item;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<D::Item>, Status> {
        self.counters.record_received(buffer.remaining());
        self.codec.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.codec.buffer_settings()
    }
}
