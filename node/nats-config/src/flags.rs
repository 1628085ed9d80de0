//! nats-server's command line. As in Go, a flag takes one dash or two, and its value follows a space or `=`.

use std::path::PathBuf;

use crate::settings::RouteUrl;
use crate::syntax::{Entry, Value};
use crate::{Origin, Report};

#[derive(Clone, Copy, PartialEq)]
enum Takes {
    Nothing,
    Number,
    Text,
}

/// The names of each flag, and the key of the file that it stands for. [`Flags::apply`] handles those with a `!`.
const FLAGS: &[(&str, Takes, &str)] = &[
    ("h help help_tls", Takes::Nothing, "!help"),
    ("v version", Takes::Nothing, "!version"),
    ("t", Takes::Nothing, "!test"),
    ("c config", Takes::Text, "!config"),
    ("a addr net", Takes::Text, "host"),
    ("p port", Takes::Number, "port"),
    ("n name server_name", Takes::Text, "server_name"),
    ("client_advertise", Takes::Text, "client_advertise"),
    ("m http_port", Takes::Number, "http_port"),
    ("ms https_port", Takes::Number, "https_port"),
    ("P pid", Takes::Text, "pid_file"),
    ("ports_file_dir", Takes::Text, "ports_file_dir"),
    ("l log", Takes::Text, "log_file"),
    ("T logtime", Takes::Nothing, "logtime"),
    ("logtime_utc", Takes::Nothing, "logtime_utc"),
    ("D debug", Takes::Nothing, "debug"),
    ("V VV trace DV DVV", Takes::Nothing, "trace"),
    ("js jetstream", Takes::Nothing, "jetstream.enabled"),
    ("sd store_dir", Takes::Text, "store_dir"),
    ("user", Takes::Text, "authorization.user"),
    ("pass", Takes::Text, "authorization.password"),
    ("auth", Takes::Text, "authorization.token"),
    ("tls", Takes::Nothing, "!tls"),
    ("tlscert", Takes::Text, "tls.cert_file"),
    ("tlskey", Takes::Text, "tls.key_file"),
    ("tlscacert", Takes::Text, "tls.ca_file"),
    ("tlsverify", Takes::Nothing, "tls.verify"),
    ("cluster cluster_listen", Takes::Text, "!cluster"),
    ("routes", Takes::Text, "!routes"),
    ("cluster_name", Takes::Text, "cluster.name"),
    ("cluster_advertise", Takes::Text, "cluster.advertise"),
    ("no_advertise", Takes::Nothing, "cluster.no_advertise"),
    ("connect_retries", Takes::Number, "cluster.connect_retries"),
    ("s syslog", Takes::Nothing, "syslog"),
    ("r remote_syslog", Takes::Text, "remote_syslog"),
    ("log_size_limit", Takes::Number, "log_size_limit"),
    ("max_traced_msg_len", Takes::Number, "max_traced_msg_len"),
    ("profile", Takes::Number, "prof_port"),
    ("sl signal", Takes::Text, "!signal"),
];

/// What a command line asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Action {
    /// Run a node.
    #[default]
    Run,
    /// Check the configuration.
    Test,
    /// Print the version.
    Version,
    /// Print the usage.
    Help,
}

/// A parsed command line. [`crate::load`] reports its errors.
#[derive(Clone, Default)]
pub struct Flags {
    /// What to do.
    pub action: Action,
    /// The configuration file.
    pub config: Option<PathBuf>,
    signal: Option<String>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) report: Report,
}

impl Flags {
    /// Parses the arguments after the program's name.
    pub fn parse(arguments: &[String]) -> Self {
        let (mut flags, mut words) = (Self::default(), (1..).zip(arguments).peekable());
        while let Some((number, word)) = words.next() {
            let Some(flag) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
                let origin = Origin { place: None, name: format!("argument {number}").into() };
                flags.report.error(&origin, "expected a flag; a command such as `node` must come first");
                continue;
            };
            let (name, attached) = flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
            let origin = Origin { place: None, name: word.split('=').next().unwrap_or_default().into() };
            let Some((_, takes, key)) = FLAGS.iter().find(|(names, ..)| names.split(' ').any(|n| n == name)) else {
                flags.report.error(&origin, "unknown flag; see `headwater -help` and `headwater node --help`");
                words.next_if(|(_, value)| !value.starts_with('-'));
                continue;
            };
            let text = attached.or_else(|| if *takes == Takes::Nothing { Some("true") } else { Some(words.next()?.1) });
            let value = text.ok_or("needs a value").and_then(|text| takes.parse(text));
            let applied = value.and_then(|value| flags.apply(key, value, &origin));
            flags.report.check(&origin, applied);
        }
        flags
    }

    /// The value of `-sl`, which asks to signal a running node in place of starting one.
    pub fn signal(&self) -> Option<&str> {
        self.signal.as_deref()
    }

    /// The mistakes in the command line itself.
    pub fn errors(&self) -> &[String] {
        &self.report.errors
    }

    fn apply(&mut self, key: &str, value: Value, origin: &Origin) -> Result<(), &'static str> {
        let mut set = |path: &str, value| self.entries.push(nest(path, value, origin));
        match (key, value) {
            ("!help" | "!version" | "!test", Value::Bool(false)) => {}
            ("!help", _) => self.action = Action::Help,
            ("!version", _) => self.action = Action::Version,
            ("!test", _) => self.action = Action::Test,
            ("!config", Value::Text(path)) => self.config = Some(path.into()),
            ("!signal", Value::Text(command)) => self.signal = Some(command),
            ("!tls", Value::Bool(false)) => return Err("cannot turn TLS off; remove this flag and the TLS settings"),
            ("!tls", _) => set("tls", Value::Map(Vec::new())),
            ("!routes", Value::Text(list)) => {
                let urls = list.split(',').filter(|url| !url.trim().is_empty());
                let items = urls.map(|url| Entry::new("", Value::Text(url.to_owned()), origin.clone()));
                set("cluster.routes", Value::List(items.collect()));
            }
            ("!cluster", Value::Text(url)) => {
                let url = RouteUrl::parse(&url)?;
                set("cluster.listen", Value::Text(url.address()));
                if let Some((user, password)) = url.login {
                    set("cluster.authorization.user", Value::Text(user));
                    set("cluster.authorization.password", Value::Text(password));
                }
            }
            (path, value) => set(path, value),
        }
        Ok(())
    }
}

impl Takes {
    fn parse(self, text: &str) -> Result<Value, &'static str> {
        match (self, text.to_ascii_lowercase().as_str()) {
            (Self::Text, _) => Ok(Value::Text(text.to_owned())),
            (Self::Number, _) => text.parse().map(Value::Integer).map_err(|_| "use a number"),
            (Self::Nothing, "1" | "t" | "true") => Ok(Value::Bool(true)),
            (Self::Nothing, "0" | "f" | "false") => Ok(Value::Bool(false)),
            (Self::Nothing, _) => Err("use true or false"),
        }
    }
}

fn nest(path: &str, value: Value, origin: &Origin) -> Entry {
    match path.split_once('.') {
        Some((block, rest)) => Entry::new(block, Value::Map(vec![nest(rest, value, origin)]), origin.clone()),
        None => Entry::new(path, value, origin.clone()),
    }
}
