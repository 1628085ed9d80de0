//! nats-server's flags and configuration. An input has up to four parts between NUL bytes: the file, every included
//! file, the environment variable `ENV`, and the flags.

use std::path::Path;

use headwater_credentials::auth_file;
use headwater_nats_config::{Flags, Sources};

/// The value of the variable `SECRET`.
const SECRET: &str = "correct-horse-battery-staple";

const SEEDS: [&str; 5] = [
    "ws { port: 1, no_tls: on, origins: [\"http://a\"], headers { A: b }, authorization { user: u, pass: p } }\n\
     lame_duck_duration: \"30s\", prof_port: 0, server_tags: \"az:a\", jetstream { unique_tag: az, limits {} }",
    "listen: 127.0.0.1:4222 # c\nmax_payload = 2MB; ping_interval \"1m\"\nserver_tags: [a, 'b']\nserver_name: $ENV\n\
     jetstream { store_dir: (\n/d\n)\n max_file: \"1G\", sync: always }\ninclude ./x\0http_port: -1 // c\0\"n\\x31\"",
    "P = {pub: [\"a.>\"], sub: {deny: \"b q\"}, allow_responses: {max: 2, ttl: \"1s\"}}\nsystem_account: S\n\
     accounts { A { jetstream { max_mem: 1k }, limits { max_conn: 3 }, users: [{user: a, permissions: $P}] }\n\
     S { users: [{user: s, password: $SECRET}] } }\nno_auth_user: a",
    "{\"cluster\": {port: 6222, name: c, authorization { user: r, pass: p, timeout: 0.5 }, routes: [nats://r:p@h:1]},\n\
     tls { cert_file: c, key_file: k, ca_file: a, verify: on, first: auto }, https: 8222, authorization { token: t }}",
    "\0\0\0-js -p=-1 --user u --pass p --cluster nats://u:p%40@[::1]:1 --routes nats://a:1,nats://b:2 -DV -T=false",
];

struct Input<'a>(Vec<&'a str>);

impl Sources for Input<'_> {
    fn file(&self, path: &Path) -> Result<String, String> {
        self.0.get(usize::from(path != Path::new("main"))).map(ToString::to_string).ok_or_else(|| "missing".to_owned())
    }

    fn variable(&self, name: &str) -> Option<String> {
        match name {
            "ENV" => self.0.get(2).map(ToString::to_string),
            "SECRET" => Some(SECRET.to_owned()),
            _ => None,
        }
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    for seed in SEEDS {
        assert_eq!(errors(seed), [""; 0]);
    }
    SEEDS.map(Into::into).into()
}

pub(crate) fn run(bytes: &[u8]) {
    errors(&String::from_utf8_lossy(bytes));
}

fn errors(text: &str) -> Vec<String> {
    let input = Input(text.splitn(4, '\0').collect());
    let words = ["-c", "main"].into_iter().chain(input.0.get(3).unwrap_or(&"").split_whitespace());
    let flags = Flags::parse(&words.map(str::to_owned).collect::<Vec<_>>());
    let (settings, report) = headwater_nats_config::load(&flags, &input);
    // A user's name may be quoted, so the secret counts only while it is nothing but a password.
    let is_password = text.matches("SECRET").count() == text.matches(", password: $SECRET").count()
        && !text.contains("$password")
        && !text.contains(SECRET);
    for line in report.errors.iter().chain(&report.warnings) {
        assert!(!line.contains(char::is_control), "{line:?}");
        assert!(!(is_password && line.contains(SECRET)), "{line}");
    }
    if let Some(file) = settings.auth_file {
        auth_file::parse(&file).expect("a rendered auth file is valid");
    }
    report.errors
}
