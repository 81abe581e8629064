//! Counts the messages of streams where they are encoded and decoded.

use std::sync::Arc;

use bytes::{Buf, BufMut};
use proto::Method;
use services::{Caller, Connection};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::activity::{Activity, received, sent};
use crate::monitor::Monitor;
use crate::service::Service;

/// A codec, or one half of it, whose messages are counted.
pub(crate) struct Counted<C> {
    codec: C,
    monitor: Arc<Monitor>,
    activity: Arc<Activity>,
    connection: Arc<Connection>,
    method: Method,
}

impl<C> Counted<C> {
    pub(crate) fn new(codec: C, service: &Service, method: Method, caller: &Caller) -> Self {
        let (monitor, activity) = (Arc::clone(&service.monitor), Arc::clone(&service.activity));
        Self { codec, monitor, activity, connection: Arc::clone(&caller.connection), method }
    }

    fn half<H>(&mut self, of: impl FnOnce(&mut C) -> H) -> Counted<H> {
        Counted {
            codec: of(&mut self.codec),
            monitor: Arc::clone(&self.monitor),
            activity: Arc::clone(&self.activity),
            connection: Arc::clone(&self.connection),
            method: self.method,
        }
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
        let bytes = room - buffer.remaining_mut();
        self.monitor.streamed_out(self.method, bytes);
        self.activity.count_client(&self.connection, || sent(bytes));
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
        self.monitor.streamed_in(self.method, buffer.remaining());
        self.activity.count_client(&self.connection, || received(buffer.remaining()));
        self.codec.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.codec.buffer_settings()
    }
}
