//! Counts the messages of streams where they are encoded and decoded.

use std::sync::Arc;

use bytes::{Buf, BufMut};
use port::Hooks;
use proto::Method;
use services::Connection;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::monitor::Monitor;

/// Where the messages of one stream are counted.
#[derive(Clone)]
pub(crate) struct StreamCounts {
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) hooks: Arc<dyn Hooks>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) method: Method,
}

impl StreamCounts {
    pub(crate) fn sent(&self, bytes: usize) {
        self.monitor.streamed_out(self.method, bytes);
        self.hooks.sent(&self.connection, bytes);
    }

    fn received(&self, bytes: usize) {
        self.monitor.streamed_in(self.method, bytes);
        self.hooks.received(&self.connection, bytes);
    }
}

/// A codec, or one half of it, whose messages are counted.
pub(crate) struct Counted<C> {
    codec: C,
    counts: StreamCounts,
}

impl<C> Counted<C> {
    pub(crate) fn new(codec: C, counts: StreamCounts) -> Self {
        Self { codec, counts }
    }

    fn half<H>(&mut self, of: impl FnOnce(&mut C) -> H) -> Counted<H> {
        Counted { codec: of(&mut self.codec), counts: self.counts.clone() }
    }
}

impl<C: Codec> Codec for Counted<C> {
    type Encode = C::Encode;
    type Decode = C::Decode;
    type Encoder = Counted<C::Encoder>;
    type Decoder = Counted<C::Decoder>;

    fn encoder(&mut self) -> Self::Encoder {
        self.half(C::encoder)
    }

    fn decoder(&mut self) -> Self::Decoder {
        self.half(C::decoder)
    }
}

impl<E: Encoder<Error = Status>> Encoder for Counted<E> {
    type Item = E::Item;
    type Error = Status;

    fn encode(&mut self, item: E::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let room = buffer.remaining_mut();
        self.codec.encode(item, buffer)?;
        self.counts.sent(room - buffer.remaining_mut());
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.codec.buffer_settings()
    }
}

impl<D: Decoder<Error = Status>> Decoder for Counted<D> {
    type Item = D::Item;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<D::Item>, Status> {
        self.counts.received(buffer.remaining());
        self.codec.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.codec.buffer_settings()
    }
}
