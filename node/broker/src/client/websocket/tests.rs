//! Tests of the framing and of the upgrade. `tests/node/websocket` has those with real clients.

mod backpressure;
mod requests;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::compressor::deflate;
use super::decoder::{Decoder, End};
use super::fuzzing::decode;
use super::*;

const FIN: u8 = 0x80;
const RSV1: u8 = 0x40;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;

fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = vec![first];
    match u16::try_from(payload.len()) {
        Ok(length @ ..126) => frame.push(0x80 | length as u8),
        Ok(length) => frame.extend([0xfe].into_iter().chain(length.to_be_bytes())),
        Err(_) => frame.extend([0xff].into_iter().chain((payload.len() as u64).to_be_bytes())),
    }
    let mask = [0x11, 0x22, 0x33, 0x44];
    frame.extend(mask);
    frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
    frame
}

#[test]
fn the_stream_arrives_whole_however_it_is_framed_compressed_and_read() {
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut stream, mut frames) = (Vec::new(), Vec::new());
        for _ in 0..random.random_range(1..4) {
            let length = [0, 1, 125, 126, 3000, 70_000][random.random_range(0..6)];
            let message: Vec<u8> = (0..length).map(|_| random.random_range(b'a'..b'e')).collect();
            let compressed = deflate(&message).filter(|_| random.random());
            let mut rest = compressed.as_deref().unwrap_or(&message);
            let mut first = if compressed.is_some() { RSV1 | BINARY } else { BINARY };
            while random.random() {
                let (part, more) = rest.split_at(random.random_range(0..=rest.len()));
                frames.extend([frame(first, part), frame(FIN | PING, b"between")].concat());
                (first, rest) = (0, more);
            }
            frames.extend(frame(FIN | first, rest));
            stream.extend(message);
        }
        let (input, output) = (random.random_range(1..2000), random.random_range(1..2000));
        assert!(decode(&frames, input, output) == (stream, None), "seed {seed}");
    }
}

#[test]
fn the_compressed_forms_of_the_standard_are_read() {
    for hello in [
        &[0xf2, 0x48, 0xcd, 0xc9, 0xc9, 0x07, 0x00][..],
        &[0x00, 0x05, 0x00, 0xfa, 0xff, 0x48, 0x65, 0x6c, 0x6c, 0x6f, 0x00],
        &[0xf3, 0x48, 0xcd, 0xc9, 0xc9, 0x07, 0x00, 0x00],
        &[0xf2, 0x48, 0x05, 0x00, 0x00, 0x00, 0xff, 0xff, 0xca, 0xc9, 0xc9, 0x07, 0x00],
    ] {
        let frames = [hello, &[0], hello].map(|payload| frame(FIN | RSV1 | BINARY, payload)).concat();
        assert_eq!(decode(&frames, 3, 2), (b"HelloHello".to_vec(), None));
    }
}

#[test]
fn a_bad_frame_ends_the_stream_after_what_preceded_it() {
    let compressed = deflate(&[b'a'; 1000]).unwrap();
    for (bad, code) in [
        (vec![FIN | BINARY, 1, b'x'], 1002),
        (frame(FIN | 3, b""), 1002),
        (frame(FIN | 11, b""), 1002),
        (frame(FIN | 0x20 | BINARY, b""), 1002),
        (frame(FIN | RSV1 | PING, b""), 1002),
        (frame(PING, b""), 1002),
        (frame(FIN | PING, &[0; 126]), 1002),
        (frame(FIN, b"x"), 1002),
        ([frame(BINARY, b""), frame(BINARY, b"")].concat(), 1002),
        (frame(FIN | CLOSE, &[3]), 1002),
        (frame(FIN | CLOSE, &1005_u16.to_be_bytes()), 1002),
        ([&[FIN | BINARY, 0xff][..], &[0xff; 12]].concat(), 1009),
        (frame(FIN | RSV1 | BINARY, &[0xff; 8]), 1007),
        (frame(FIN | RSV1 | BINARY, &compressed[..1]), 1007),
    ] {
        let frames = [frame(FIN | BINARY, b"good"), bad.clone(), frame(FIN | BINARY, b"never")].concat();
        let (stream, end) = decode(&frames, usize::MAX, 100);
        assert_eq!(stream, b"good", "{bad:x?}");
        assert!(matches!(end, Some(End::Fault(close)) if u16::from(close.code) == code), "{bad:x?}: {end:?}");
    }
}

#[test]
fn compression_that_was_not_agreed_is_a_fault() {
    let mut decoder = Decoder::new(false);
    decoder.push(&frame(FIN | RSV1 | BINARY, &[0]));
    assert!(matches!(decoder.read(&mut [0; 8]), Err(End::Fault(Close { code: CloseCode::Protocol, .. }))));
}

#[test]
fn an_idle_decoder_holds_nothing_and_remembers_only_the_last_ping() {
    let mut decoder = Decoder::new(true);
    let message = frame(FIN | RSV1 | BINARY, &deflate(&[b'a'; 1000]).unwrap());
    decoder.push(&[frame(FIN | PING, b"1"), message, frame(FIN | PING, b"2")].concat());
    assert_eq!(decoder.read(&mut [0; 2000]), Ok(1000));
    assert_eq!((decoder.held_bytes(), decoder.take_ping(), decoder.take_ping()), (0, Some(b"2".to_vec()), None));
}

#[test]
fn random_bytes_are_sent_as_they_are_and_do_not_affect_the_next_frame() {
    let mut noise = vec![0; 200_000];
    StdRng::seed_from_u64(1).fill(&mut noise[..]);
    let next = deflate(&[7; 300]).unwrap();
    assert_eq!(decode(&frame(FIN | RSV1 | BINARY, &next), 1, 1), (vec![7; 300], None));
    // Near multiples of 64 KiB, the deflater's own buffer fills together with the output.
    for len in [5000, 63_000].into_iter().chain((60_000..noise.len()).step_by(1999)) {
        assert_eq!(deflate(&noise[..len]), None);
        assert_eq!(deflate(&[7; 300]).as_ref(), Some(&next), "after {len} random bytes");
    }
}

fn ask(headers: &str, settings: &WebSocketSettings) -> Result<Upgrade, String> {
    let request = format!(
        "GET / HTTP/1.1\r\nHost: node:8080\r\nUpgrade: websocket\r\nConnection: keep-alive, Upgrade\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n{headers}\r\n"
    );
    upgrade::answer(request.as_bytes(), settings).map(|whole| whole.unwrap().0).map_err(|rejection| rejection.why)
}

fn settings() -> WebSocketSettings {
    WebSocketSettings::new(([127, 0, 0, 1], 8080).into())
}

#[test]
fn an_origin_matches_by_scheme_host_and_port() {
    let (mut listed, mut same) = (settings(), settings());
    listed.allowed_origins = vec!["https://App.example/".to_owned(), "http://[::1]:81".to_owned()];
    same.same_origin = true;
    for (origin, is_listed, is_same) in [
        ("https://app.example", true, false),
        ("https://app.example:443", true, false),
        ("http://[::1]:81", true, false),
        ("http://NODE:8080", false, true),
        ("https://node:8080", false, false),
        ("http://node", false, false),
        ("http://app.example", false, false),
        ("https://app.example:99999", false, false),
        ("https://app.example.org", false, false),
        ("https://app.example@other.example", false, false),
        ("null", false, false),
    ] {
        let header = format!("Origin: {origin}\r\n");
        assert_eq!([&listed, &same].map(|it| ask(&header, it).is_ok()), [is_listed, is_same], "{origin}");
        assert!(ask(&header, &settings()).is_ok());
    }
    assert!(ask("", &listed).is_ok() && ask("", &same).is_ok());
}

#[test]
fn compression_is_agreed_only_on_terms_that_are_kept() {
    let mut on = settings();
    on.compression = true;
    for (offer, is_agreed) in [
        ("permessage-deflate; client_max_window_bits", true),
        ("x-other, permessage-deflate; server_max_window_bits=10, permessage-deflate", true),
        ("permessage-deflate; server_max_window_bits=10", false),
        ("permessage-deflate; unknown", false),
    ] {
        let header = format!("Sec-WebSocket-Extensions: {offer}\r\n");
        let upgrade = ask(&header, &on).unwrap();
        let is_announced = String::from_utf8(upgrade.response).unwrap().contains("client_no_context_takeover");
        assert_eq!((upgrade.is_compressed, is_announced), (is_agreed, is_agreed), "{offer}");
        assert!(!ask(&header, &settings()).unwrap().is_compressed);
    }
}
