//! Calls any gRPC method by its path with encoded messages, and lists all methods.

use crate::{Raw, soon};
use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

/// A codec that passes encoded messages through.
#[derive(Clone, Copy, Default)]
struct PassthroughCodec;

impl Encoder for PassthroughCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for PassthroughCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

impl Codec for PassthroughCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Raw {
    /// Calls the unary or streaming method at `path` (`/package.Service/Method`) with one message.
    /// Returns the first response message, or `None` if the stream ends without one.
    pub async fn call_by_path(&self, path: &str, message: Bytes) -> Result<Option<Bytes>, Status> {
        let mut client = tonic::client::Grpc::new(self.carrier.clone());
        client.ready().await.expect("the connection is there");
        let path = path.parse().expect("a path");
        let first = async {
            let response =
                client.server_streaming(tonic::Request::new(message), path, PassthroughCodec);
            response.await?.into_inner().message().await
        };
        soon("an answer", first).await
    }
}

/// The parts of `google.protobuf.FileDescriptorSet` that name methods.
#[derive(Message)]
struct Files {
    #[prost(message, repeated, tag = "1")]
    file: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "6")]
    service: Vec<Service>,
}

#[derive(Message)]
struct Service {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    method: Vec<Method>,
}

#[derive(Message)]
struct Method {
    #[prost(string, tag = "1")]
    name: String,
}

/// The paths of all methods of the wire protocol.
pub fn all_methods() -> Vec<String> {
    let served = holdfast_proto::SERVED_DESCRIPTOR_SETS.concat();
    let files = Files::decode(&served[..]).expect("descriptors");
    let mut paths = Vec::new();
    for file in files.file {
        for service in file.service {
            let (package, name) = (&file.package, &service.name);
            let path = |method: Method| format!("/{package}.{name}/{}", method.name);
            paths.extend(service.method.into_iter().map(path));
        }
    }
    paths
}
