//! A range response whose records (`KeyValue` messages) are already encoded. They are spliced into
//! the encoded response as they are, so sending it does not copy them.

use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};

use crate::etcdserverpb::ResponseHeader;
use crate::spliced::Records;

const HEADER_TAG: u32 = 1;
const KVS_TAG: u32 = 2;
const MORE_TAG: u32 = 3;
const COUNT_TAG: u32 = 4;

/// The spliced form of [`etcdserverpb::RangeResponse`](crate::etcdserverpb::RangeResponse).
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct RangeResponse {
    /// The responding member, with its revision and term.
    pub header: Option<ResponseHeader>,
    /// Encoded `mvccpb.KeyValue`s.
    pub kvs: Records,
    /// Whether the range has more keys beyond the request's limit.
    pub more: bool,
    /// How many keys the range has, regardless of the limit.
    pub count: i64,
}

impl RangeResponse {
    /// Encodes the response as a list of chunks, the first of which starts with the contents of
    /// `buffer`. The chunks that hold the records are moved into the list, not copied.
    #[must_use]
    pub fn into_chunks(self, mut buffer: BytesMut) -> Vec<Bytes> {
        self.encode_leading_fields(&mut buffer);
        let mut trailer = Vec::new();
        self.encode_trailing_fields(&mut trailer);
        let records = self.kvs.into_chunks();
        let mut chunks = Vec::with_capacity(records.len() + 2);
        chunks.push(buffer.freeze());
        chunks.extend(records);
        chunks.push(trailer.into());
        chunks.retain(|chunk| !chunk.is_empty());
        chunks
    }

    /// Encodes the fields before the records.
    fn encode_leading_fields(&self, buffer: &mut impl BufMut) {
        if let Some(header) = &self.header {
            encoding::message::encode(HEADER_TAG, header, buffer);
        }
    }

    /// Encodes the fields after the records.
    fn encode_trailing_fields(&self, buffer: &mut impl BufMut) {
        if self.more {
            encoding::bool::encode(MORE_TAG, &self.more, buffer);
        }
        if self.count != 0 {
            encoding::int64::encode(COUNT_TAG, &self.count, buffer);
        }
    }
}

impl Message for RangeResponse {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        self.encode_leading_fields(buffer);
        self.kvs.chunks().for_each(|chunk| buffer.put_slice(chunk));
        self.encode_trailing_fields(buffer);
    }

    fn encoded_len(&self) -> usize {
        let header = self.header.as_ref();
        let header = header.map_or(0, |header| encoding::message::encoded_len(HEADER_TAG, header));
        let more = if self.more { encoding::bool::encoded_len(MORE_TAG, &self.more) } else { 0 };
        let count =
            if self.count == 0 { 0 } else { encoding::int64::encoded_len(COUNT_TAG, &self.count) };
        header + self.kvs.encoded_len() + more + count
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            HEADER_TAG => {
                let header = self.header.get_or_insert_default();
                encoding::message::merge(wire_type, header, buffer, context)
            }
            KVS_TAG => {
                let mut record = Bytes::new();
                encoding::bytes::merge(wire_type, &mut record, buffer, context)?;
                self.kvs.push_shared(record);
                Ok(())
            }
            MORE_TAG => encoding::bool::merge(wire_type, &mut self.more, buffer, context),
            COUNT_TAG => encoding::int64::merge(wire_type, &mut self.count, buffer, context),
            _ => encoding::skip_field(wire_type, tag, buffer, context),
        }
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}
