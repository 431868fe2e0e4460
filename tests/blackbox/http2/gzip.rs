//! A message that takes long to decompress does not block its worker.

use super::client::{Client, RANGE};
use super::frames::{
    DATA, END_HEADERS, END_STREAM, HEADERS, call_headers, data, field, frame, unary,
};
use holdfast_harness::{Server, holdfast_only, wire::get};

#[tokio::test]
async fn a_later_call_overtakes_a_message_of_empty_blocks() {
    holdfast_only!();
    let server = Server::start();
    let mut client = Client::connect(server.port(), &[]).await;
    // A gzip header, 48,000 empty deflate blocks, a final empty block, and the gzip trailer.
    let (header, four_blocks) = ([0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0], [2, 8, 0x20, 0x80, 0]);
    let gzip = [&header[..], &four_blocks.repeat(12_000), &[3], &[0; 9]].concat();
    let message = [&[1][..], &(gzip.len() as u32).to_be_bytes(), &gzip].concat();
    let headers = [call_headers(RANGE), field("grpc-encoding", "gzip")].concat();
    client.send(&frame(HEADERS, END_HEADERS, 1, &headers)).await;
    client.send(&data(1, &message, false)).await;
    client.barrier().await.unwrap();
    // Both calls become complete together. They have no key, so neither waits for the store.
    client
        .send(&[frame(DATA, END_STREAM, 1, &[]), unary(3, RANGE, &get(""))].concat())
        .await;
    let mut ended = Vec::new();
    while ended.len() < 2 {
        let next = client.next().await;
        ended.extend(next.ends_stream().then_some(next.stream));
    }
    assert_eq!(ended, [3, 1]);
}
