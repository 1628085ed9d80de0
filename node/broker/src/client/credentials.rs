//! Who may connect as a client: the file of `--auth-file`, and the check of a CONNECT against it.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use headwater_credentials::auth_file::{self, Password};
use headwater_host::watched_files::Unusable;
use headwater_protocol::connect::ConnectOptions;
use parking_lot::Mutex;
use ring::hmac;
use tokio::sync::Semaphore;

/// What a client gave to be let in. It is kept to be judged again when the file changes.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Login {
    user: String,
    password: String,
    token: String,
}

impl Login {
    pub fn user(&self) -> &str {
        &self.user
    }
}

impl From<ConnectOptions> for Login {
    fn from(options: ConnectOptions) -> Login {
        Login { user: options.user, password: options.pass, token: options.auth_token }
    }
}

/// Secrets stay out of logs.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// A password or token as the file has it.
enum Secret {
    /// Its signature under this process's key: compared in constant time, whatever its length.
    Plain(hmac::Tag),
    /// A bcrypt hash.
    Hashed(String),
}

/// What a client must give.
pub struct Credentials {
    /// Random, and never told.
    key: hmac::Key,
    token: Option<Secret>,
    users: HashMap<String, Secret>,
    /// What has been checked against a bcrypt hash and is right, signed. At most one for each hash.
    known: Mutex<HashSet<Vec<u8>>>,
    /// A check takes a core for a tenth of a second or more: one at a time.
    checking: Semaphore,
}

/// Nothing of it is printed.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// Reads `token = "…"`, `[[users]]` with `user` and `password`, or both. A secret may be a bcrypt hash.
    ///
    /// # Errors
    /// What is wrong, and where. No secret is quoted.
    pub fn parse(text: &str) -> Result<Credentials, Unusable> {
        let file = auth_file::parse(text).map_err(|why| why.to_string())?;
        let key = hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>());
        let secret = |password: Password| match password {
            Password::Plain(text) => Secret::Plain(hmac::sign(&key, text.as_bytes())),
            Password::Bcrypt(hash) => Secret::Hashed(hash),
        };
        let token = file.token.map(secret);
        let users = file.users.into_iter().map(|(user, password)| (user, secret(password))).collect();
        let (known, checking) = (Mutex::default(), Semaphore::new(1));
        Ok(Credentials { key, token, users, known, checking })
    }

    /// Whether a client may connect.
    pub(crate) async fn admit(self: &Arc<Self>, login: &Login) -> bool {
        let (wanted, given) = if login.user.is_empty() {
            (self.token.as_ref(), &login.token)
        } else {
            (self.users.get(&login.user), &login.password)
        };
        match wanted {
            None => false,
            Some(Secret::Plain(tag)) => hmac::verify(&self.key, given.as_bytes(), tag.as_ref()).is_ok(),
            Some(Secret::Hashed(hash)) => self.admit_hashed(hash, given).await,
        }
    }

    async fn admit_hashed(self: &Arc<Self>, hash: &str, given: &str) -> bool {
        let seen = hmac::sign(&self.key, format!("{hash}\0{given}").as_bytes()).as_ref().to_vec();
        let known = || self.known.lock().contains(&seen);
        if known() {
            return true;
        }
        let Ok(_alone) = self.checking.acquire().await else { return false };
        // Many clients with the same login may have waited for one of them.
        if known() {
            return true;
        }
        let (hash, given) = (hash.to_owned(), given.to_owned());
        let right = tokio::task::spawn_blocking(move || bcrypt::verify(given, &hash)).await;
        let right = matches!(right, Ok(Ok(true)));
        if right {
            self.known.lock().insert(seen);
        }
        right
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::client::tests::{Client, Server, serve};
    use crate::test_support::until;
    use crate::{ClientLimits, ServerInfo};
    use headwater_host::watched_files::{Watched, WatchedFile};

    fn login(user: &str, password: &str, token: &str) -> Login {
        Login { user: user.to_owned(), password: password.to_owned(), token: token.to_owned() }
    }

    #[tokio::test]
    async fn exactly_who_the_file_names_is_admitted() {
        let hash = bcrypt::hash("hashed pass", 4).unwrap();
        let text = format!(
            "token = \"t0ken\"\n[[users]]\nuser = \"ann\"\npassword = \"plain pass\"\n[[users]]\nuser = \"bob\"\npassword = \"{hash}\"\n"
        );
        let credentials = Arc::new(Credentials::parse(&text).unwrap());
        for (user, password, token, admitted) in [
            ("", "", "t0ken", true),
            ("", "", "t0ke", false),
            ("", "", "", false),
            ("ann", "plain pass", "", true),
            ("ann", "plain pass ", "", false),
            ("ann", "", "t0ken", false),
            ("bob", "hashed pass", "", true),
            ("bob", "hashed pass", "", true),
            ("bob", "hashed", "", false),
            ("bob", &hash, "", false),
            ("ann", "hashed pass", "", false),
            ("eve", "plain pass", "", false),
        ] {
            let got = credentials.admit(&login(user, password, token)).await;
            assert_eq!(got, admitted, "{user:?} {password:?} {token:?}");
        }
        assert_eq!(credentials.known.lock().len(), 1);
        let users_only = Arc::new(Credentials::parse("[[users]]\nuser = \"a\"\npassword = \"b\"").unwrap());
        assert!(!users_only.admit(&Login::default()).await);
        let hashed = Arc::new(Credentials::parse(&format!("token = \"{hash}\"")).unwrap());
        assert!(hashed.admit(&login("", "", "hashed pass")).await);
        assert!(!hashed.admit(&login("", "", &hash)).await);
    }

    #[test]
    fn what_is_wrong_is_named_and_no_secret_told() {
        let user = |user: &str, password: &str| format!("[[users]]\nuser = \"{user}\"\npassword = \"{password}\"\n");
        for (text, why) in [
            (String::new(), "nobody could connect: give a token"),
            ("users = []".to_owned(), "nobody could connect"),
            ("token = \"\"".to_owned(), "token: is empty"),
            ("\ntokens = \"hunter2\"".to_owned(), "line 2: unknown field `tokens`"),
            ("token = \"hunter2".to_owned(), "line 1: "),
            ("users = \"hunter2\"".to_owned(), "line 1: users are tables"),
            ("users = [\"hunter2\"]".to_owned(), "line 1: users are tables"),
            ("token = 7".to_owned(), "line 1: invalid type: integer"),
            ("[[users]]\nuser = \"a\"\n".to_owned(), "missing field `password`"),
            (user("a", "hunter2") + "admin = true", "line 4: unknown field `admin`"),
            (user("a", ""), "users: a: password: is empty"),
            (user("", "hunter2"), "users: the name of number 1 is empty"),
            (user("a", "hunter2") + &user("a", "hunter2"), "users: a stands twice"),
            (user("a", "$2a$hunter2"), "users: a: password: starts like a bcrypt hash and is none"),
        ] {
            let told = Credentials::parse(&text).unwrap_err().why;
            assert!(told.contains(why) && !told.contains("hunter2"), "{told:?} for {text:?}");
        }
    }
    const REFUSED: &str = "-ERR 'Authorization Violation'\r\n";

    #[expect(clippy::disallowed_methods, reason = "a setting, not a store")]
    fn server(path: &std::path::Path, text: &str, limits: ClientLimits) -> Server {
        std::fs::write(path, text).unwrap();
        let file = WatchedFile { flag: "--auth-file", path: path.to_owned() };
        let credentials = Watched::open(vec![file], |texts| Credentials::parse(&texts[0])).unwrap();
        tokio::spawn(credentials.clone().follow());
        let server =
            serve(ServerInfo { credentials: Some(credentials.clone()), limits, ..ServerInfo::new("SID", "one") });
        let broker = server.broker.clone();
        tokio::spawn(async move { broker.follow_credentials(&credentials).await });
        server
    }

    fn connect(credentials: &str) -> String {
        format!("CONNECT {{\"verbose\":false,{credentials}}}\r\n")
    }

    #[tokio::test]
    async fn nothing_is_done_for_a_client_before_it_has_logged_in() {
        let dir = tempfile::tempdir().unwrap();
        let server = server(&dir.path().join("auth"), "token = \"t0ken\"", ClientLimits::default());
        let (mut client, info) = Client::raw(&server).await;
        assert!(info.contains(r#""auth_required":true"#), "{info}");
        // In pieces, and with the first operations right behind it.
        let whole = connect(r#""auth_token":"t0ken""#) + "SUB a 1\r\nPUB a 2\r\nhi\r\n";
        for piece in [&whole[..9], &whole[9..]] {
            client.send(piece).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        client.expect("MSG a 1 2\r\nhi\r\n").await;
        for said in [
            connect(r#""auth_token":"wrong""#),
            connect(r#""user":"t0ken""#),
            connect(r#""pass":"t0ken""#),
            "CONNECT {}\r\n".to_owned(),
            "PING\r\n".to_owned(),
            "PUB a 5\r\n".to_owned(),
            "\r\n".to_owned(),
        ] {
            let (mut stranger, _) = Client::raw(&server).await;
            stranger.send(&said).await;
            stranger.send("PUB a 5\r\nnever\r\n").await;
            stranger.expect_end(REFUSED).await;
        }
        client.expect_nothing().await;
    }

    #[tokio::test]
    async fn a_client_that_says_nothing_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        let limits = ClientLimits { login_deadline: Duration::from_millis(50), ..ClientLimits::default() };
        let server = server(&dir.path().join("auth"), "token = \"t0ken\"", limits);
        for said in ["", "CONNECT {\"auth_token\":\"t0ken\""] {
            let (mut client, _) = Client::raw(&server).await;
            client.send(said).await;
            client.expect_end("-ERR 'Authentication Timeout'\r\n").await;
        }
        until("gone", || server.broker.stats().connections == 0).await;
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "a setting, not a store")]
    async fn clients_whose_credentials_are_gone_are_closed_and_others_stay() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("auth");
        let user = |name: &str, password: &str| format!("[[users]]\nuser = \"{name}\"\npassword = \"{password}\"\n");
        let server = server(&path, &(user("ann", "one") + &user("bob", "two")), ClientLimits::default());
        let log_in = async |credentials: &str| {
            let (mut client, _) = Client::raw(&server).await;
            client.send(&connect(credentials)).await;
            client.expect_nothing().await;
            client
        };
        let mut ann = log_in(r#""user":"ann","pass":"one""#).await;
        let mut bob = log_in(r#""user":"bob","pass":"two""#).await;
        // Her password is hashed now, and the same; his is another.
        let hash = bcrypt::hash("one", 4).unwrap();
        std::fs::write(&path, user("ann", &hash) + &user("bob", "three")).unwrap();
        bob.expect_end(REFUSED).await;
        ann.expect_nothing().await;
        log_in(r#""user":"bob","pass":"three""#).await;
    }
}
