//! The forms that proxies and clients give the HTTP request.

use super::*;

const USUAL: &str = "GET / HTTP/1.1\r\nHost: node\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                     Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

/// The usual request, with `new` in place of the first `old`.
fn changed(old: &str, new: impl AsRef<[u8]>) -> Vec<u8> {
    let (before, after) = USUAL.split_once(old).unwrap();
    [before.as_bytes(), new.as_ref(), after.as_bytes()].concat()
}

fn with_lines(lines: impl AsRef<[u8]>) -> Vec<u8> {
    changed("\r\n\r\n", [b"\r\n", lines.as_ref(), b"\r\n\r\n"].concat())
}

#[track_caller]
fn accepted(request: &[u8]) -> Upgrade {
    let mut settings = settings();
    (settings.compression, settings.allowed_origins) = (true, vec!["https://app.example".to_owned()]);
    (settings.user_cookie, settings.token_cookie) = (Some("user".to_owned()), Some("tk".to_owned()));
    // What follows the request is no part of it, even if it looks like a folded line.
    let answer = upgrade::answer(&[request, b" early\r\n\r\n"].concat(), &settings);
    let (upgrade, length) = answer.unwrap_or_else(|it| panic!("{it:?}: {}", request.escape_ascii())).unwrap();
    assert_eq!(length, request.len());
    upgrade
}

fn status_of(request: &[u8]) -> u16 {
    let rejection = upgrade::answer(request, &settings()).err().expect("it is refused");
    String::from_utf8(rejection.response()).unwrap()[9..12].parse().unwrap()
}

#[test]
fn http_1_0_is_upgraded() {
    let response = accepted(&changed("HTTP/1.1", "HTTP/1.0")).response;
    assert_eq!(response, accepted(USUAL.as_bytes()).response);
}

#[test]
fn the_response_spells_its_headers_as_the_standard_does() {
    let expected = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                    Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n";
    assert_eq!(String::from_utf8(accepted(USUAL.as_bytes()).response).unwrap(), expected);
}

#[test]
fn a_required_token_counts_in_any_line_at_any_place_and_in_any_case() {
    for (name, token) in [("Connection", "Upgrade"), ("Upgrade", "websocket"), ("Sec-WebSocket-Version", "13")] {
        let (line, upper, lower) = (format!("{name}: {token}"), token.to_uppercase(), name.to_lowercase());
        for lines in [
            format!("{name}: other\r\n{line}"),
            format!("{line}\r\n{name}: other"),
            format!("{name}:\r\n{lower}:{upper}"),
            format!("{name}: other,\t{token}\t, more"),
            format!("{name}: ,{token},"),
        ] {
            accepted(&changed(&line, lines));
        }
    }
}

#[test]
fn only_the_size_limits_the_number_of_header_lines() {
    let count = (REQUEST_BYTES_MAX - USUAL.len()) / 3;
    accepted(&changed("Host", "a:\n".repeat(count) + "Host"));
    accepted(&changed("Host", (0..3000).map(|nth| format!("X-{nth}:\r\n")).collect::<String>() + "Host"));
}

#[test]
fn a_folded_line_continues_its_header() {
    accepted(&changed("Connection: Upgrade", "Connection: keep-alive,\r\n\tUpgrade"));
    assert_eq!(accepted(&with_lines("Cookie: a=1;\r\n b=2;\n tk=T")).cookies.token, "T");
}

#[test]
fn bytes_that_are_not_utf_8_hide_no_other_item_of_a_list() {
    accepted(&changed("Connection: Upgrade", b"User-Agent: caf\xe9\r\nConnection: caf\xe9, Upgrade"));
    assert!(accepted(&with_lines(b"Sec-WebSocket-Extensions: x; a=\xff, permessage-deflate")).is_compressed);
}

#[test]
fn a_cookie_that_is_not_utf_8_hides_no_other() {
    for lines in [
        &b"Cookie: a=caf\xe9; user=u; tk=T"[..],
        b"Cookie: user=u; \xff\xfe=1;tk=T; b=\xe9",
        b"Cookie: \xe9\r\ncookie: a=\xe9; user=u\r\nCOOKIE: b=\xc3; tk=\"T\"",
    ] {
        let cookies = accepted(&with_lines(lines)).cookies;
        assert_eq!((&*cookies.user, &*cookies.token), ("u", "T"), "{}", lines.escape_ascii());
    }
}

#[test]
fn a_login_cookie_that_is_not_utf_8_is_skipped_as_a_whole() {
    assert_eq!(accepted(&with_lines(b"Cookie: tk=T\xe9")).cookies.token, "");
    assert_eq!(accepted(&with_lines(b"Cookie: tk=old; tk=T; tk=caf\xe9")).cookies.token, "T");
}

#[test]
fn a_cookie_name_may_have_spaces_around_it_but_no_other_case() {
    assert_eq!(accepted(&with_lines("Cookie: a=1;\ttk =T==; TK=other")).cookies.token, "T==");
}

#[test]
fn the_path_and_the_query_may_have_any_printable_bytes() {
    for target in [&b"/a<b>`?c=<\"d\">"[..], b"/caf\xe9?\xff", b"http://node/nats?next=/mqtt"] {
        accepted(&changed("/", target));
    }
}

#[test]
fn the_unused_bits_of_the_key_may_be_set() {
    accepted(&changed("ZQ==", "ZR=="));
}

#[test]
fn the_parameters_of_compression_may_have_any_case() {
    let offer = "sec-websocket-extensions: PerMessage-Deflate; Client_Max_Window_Bits";
    assert!(accepted(&with_lines(offer)).is_compressed);
}

#[test]
fn an_empty_origin_names_no_page() {
    accepted(&with_lines("Origin:"));
    let mut listed = settings();
    listed.allowed_origins = vec!["https://app.example".to_owned()];
    for other in ["Origin", "Sec-WebSocket-Origin"] {
        assert!(ask(&format!("Origin:\r\n{other}: https://other.example\r\n"), &listed).is_err());
    }
}

#[test]
fn a_request_in_pieces_is_answered_at_its_end() {
    let request = [b"\r\n", &changed("/ HTTP/1.1\r\n", b"/\xe9 HTTP/1.0\nA: b\r\n c\r\n")[..]].concat();
    for length in 0..request.len() {
        assert!(matches!(upgrade::answer(&request[..length], &settings()), Ok(None)), "{length}");
    }
    accepted(&request);
}

#[test]
fn a_request_that_is_no_upgrade_is_refused() {
    for (old, new, status) in [
        ("Connection: Upgrade", "Connection: upgraded", 400),
        ("Upgrade: websocket", "Upgrade: h2c, websockets", 400),
        ("Version: 13", "Version: 8, 130", 400),
        ("Sec-WebSocket-Key", "Other", 400),
        ("ZQ==", "ZQA=", 400),
        ("ZQ==", "Z!==", 400),
        ("ZQ==", "==", 400),
        ("HTTP/1.1", "HTTP/2.0", 400),
        ("Host:", "Host", 400),
        ("Host:", " Host:", 400),
        ("/", "/a/mqtt?b", 404),
        ("/", "/leafnode", 404),
        ("GET", "POST", 405),
    ] {
        assert_eq!(status_of(&changed(old, new)), status, "{new}");
    }
    // Other protocols need not wait for the timeout.
    assert_eq!([&b"\x16\x03\x01"[..], b"CONNECT {}\r\n"].map(status_of), [400, 400]);
}
