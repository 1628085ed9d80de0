//! What a WebSocket client sends. The checks are beside the decoder, in the broker; here are the seeds.

const REQUEST: &[u8] = b"GET /nats HTTP/1.1\r\nHost: a.example\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nCookie: a=b; token=\"c\"\r\n\
    Sec-WebSocket-Extensions: permessage-deflate; server_max_window_bits=15\r\n";

/// A frame whose mask is zero, so that a mutation of its payload stays readable.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    [&[first, 0x80 | payload.len() as u8, 0, 0, 0, 0], payload].concat()
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let fragments =
        [frame(0x01, b"PUB a 2\r\n"), frame(0x89, b"ping"), frame(0x80, b"hi\r\n"), frame(0x88, b"\x03\xe8")];
    let compressed = [frame(0x42, b"\xf2\x48\xcd"), frame(0x80, b"\xc9\xc9\x07\x00"), frame(0xc2, b"\x03\x00\x00")];
    vec![
        fragments.concat(),
        compressed.concat(),
        [&[0x82, 0xfe, 0, 200, 1, 2, 3, 4][..], &[7; 200]].concat(),
        [REQUEST, b"\r\n", &compressed.concat()].concat(),
        [REQUEST, b"Origin: https://a.example:443\r\n\r\n"].concat(),
    ]
}
