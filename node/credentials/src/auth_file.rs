//! The syntax of `--auth-file`. The operator validates a Secret with the same code that a node loads it with.

use std::collections::HashMap;

use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    token: Option<String>,
    #[serde(default)]
    users: Vec<User>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct User {
    user: String,
    password: String,
}

/// A password or token. It has no `Debug`, to keep it out of logs.
pub enum Password {
    /// Plain text.
    Plain(String),
    /// A well-formed bcrypt hash.
    Bcrypt(String),
}

/// The credentials that clients may present.
pub struct AuthFile {
    /// The token, for clients without a user name.
    pub token: Option<Password>,
    /// Passwords by user name.
    pub users: HashMap<String, Password>,
}

/// Reads `token = "…"`, `[[users]]` with `user` and `password`, or both.
///
/// # Errors
/// What is wrong, and where. No secret is quoted.
pub fn parse(text: &str) -> Result<AuthFile, InvalidAuthFile> {
    let file: File = toml::from_str(text).map_err(|error| {
        let line = error.span().map(|span| 1 + text[..span.start.min(text.len())].matches('\n').count());
        let at = line.map(|line| format!("line {line}: ")).unwrap_or_default();
        // The parser's own message would quote the value.
        let why = match error.message() {
            why if why.starts_with("invalid type: string") => "users are tables, [[users]], and no text",
            why if why.starts_with("invalid type") => why.split(" `").next().unwrap_or(why),
            why => why,
        };
        InvalidAuthFile::Syntax(format!("{at}{why}"))
    })?;
    if file.token.is_none() && file.users.is_empty() {
        return Err(InvalidAuthFile::Empty);
    }
    let token = file.token.map(|token| classify(token, "token")).transpose()?;
    let mut users = HashMap::new();
    for (number, User { user, password }) in (1..).zip(file.users) {
        if user.is_empty() {
            return Err(InvalidAuthFile::EmptyName(number));
        }
        let password = classify(password, &format!("users: {user}: password"))?;
        if users.insert(user.clone(), password).is_some() {
            return Err(InvalidAuthFile::DuplicateUser(user));
        }
    }
    Ok(AuthFile { token, users })
}

fn classify(text: String, what: &str) -> Result<Password, InvalidAuthFile> {
    if text.is_empty() {
        return Err(InvalidAuthFile::EmptySecret(what.to_owned()));
    }
    if !["$2a$", "$2b$", "$2x$", "$2y$"].iter().any(|start| text.starts_with(start)) {
        return Ok(Password::Plain(text));
    }
    match text.parse::<bcrypt::HashParts>() {
        Ok(_) => Ok(Password::Bcrypt(text)),
        Err(_) => Err(InvalidAuthFile::BadHash(what.to_owned())),
    }
}

/// What is wrong with an auth file.
#[derive(Debug, thiserror::Error)]
pub enum InvalidAuthFile {
    /// The line and the TOML parser's message.
    #[error("{0}")]
    Syntax(String),
    /// It has no credentials.
    #[error("nobody could connect: give a token, or [[users]] with user and password")]
    Empty,
    /// The user at this position has no name.
    #[error("users: the name of number {0} is empty")]
    EmptyName(usize),
    /// Two users have this name.
    #[error("users: {0} stands twice")]
    DuplicateUser(String),
    /// This field is empty.
    #[error("{0}: is empty")]
    EmptySecret(String),
    /// This field holds a malformed hash.
    #[error("{0}: starts like a bcrypt hash and is none")]
    BadHash(String),
}
