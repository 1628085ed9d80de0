//! The syntax of admin token and cluster secret files. Nodes, the CLI, the operator and the kubectl plugin all read
//! them through this module, so they agree on what a credential is. No error quotes a file's content.

mod notes;
mod stray;

use std::io::{self, Read};

use self::stray::Verdict;

/// The size limit of every credential, certificate and configuration file.
pub const BYTES_MAX: u64 = 16 << 20;
/// Warnings and errors name at most this many lines.
const NAMED_LINES_MAX: usize = 20;

/// The byte order mark that some editors put at the start of a UTF-8 file.
pub const BOM: char = '\u{feff}';

/// Why a file cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It has UTF-16's byte order mark, or the NUL bytes that ASCII text has in that encoding.
    #[error("the file is UTF-16 or binary; save it as UTF-8")]
    Utf16,
    /// This line, counted from 1, has another encoding.
    #[error("line {0} is not UTF-8")]
    NotUtf8(usize),
    /// It has only white space.
    #[error("the file is empty")]
    Empty,
    /// Every line is blank, a comment or stray text. [`explain`] says which.
    #[error("the file has only comments; a credential cannot start with #")]
    OnlyComments,
    /// The token on this line cannot be sent in an HTTP header.
    #[error("line {0} has a control character")]
    ControlCharacter(usize),
}

/// Reads a file to its end, which a device may never reach.
///
/// # Errors
/// The reader's, or [`io::ErrorKind::FileTooLarge`] beyond [`BYTES_MAX`].
pub fn read_limited(file: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if file.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        let why = format!("the file is larger than {} MiB", BYTES_MAX >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Decodes a file. Byte order marks are dropped from the start of every line, where concatenating files leaves them.
///
/// # Errors
/// If it is not UTF-8 text.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, 0, ..] | [_, 0, _, 0, ..]) {
        return Err(Error::Utf16);
    }
    let lines = (1..).zip(bytes.split_inclusive(|byte| *byte == b'\n'));
    lines
        .map(|(number, line)| Ok(str::from_utf8(line).map_err(|_| Error::NotUtf8(number))?.trim_start_matches(BOM)))
        .collect()
}

/// The credentials in a [decoded](decode) file, one per line, with their line numbers. Never empty.
///
/// # Errors
/// If there is none.
pub fn credentials(text: &str) -> Result<Vec<(usize, &str)>, Error> {
    let lines = judged_lines(text).into_iter().filter(|(_, _, verdict)| !matches!(verdict, Verdict::Stray(_)));
    let found: Vec<_> = lines.map(|(number, line, _)| (number, line)).collect();
    if found.is_empty() {
        return Err(if text.trim().is_empty() { Error::Empty } else { Error::OnlyComments });
    }
    Ok(found)
}

/// The lines that [`credentials`] skips as stray text, and those that it takes although they look like it.
pub fn warnings(text: &str) -> Vec<String> {
    let mut all = judged_lines(text).into_iter().filter_map(|(number, _, verdict)| match verdict {
        Verdict::Credential => None,
        Verdict::Stray(what) => Some(format!("line {number} is ignored: it is {what}, not a credential")),
        Verdict::Decorated(what) | Verdict::Doubtful(what) => {
            Some(format!("line {number} looks like {what}, but the whole line is used as a credential"))
        }
    });
    let mut named: Vec<String> = all.by_ref().take(NAMED_LINES_MAX).collect();
    let more = all.count();
    named.extend((more > 0).then(|| format!("{more} more lines look stray")));
    named
}

/// The message of an error about `text`, with the stray lines that caused it.
pub fn explain(error: Error, text: &str) -> String {
    if let Some(at) = text.lines().position(|line| line.trim().contains('\r')) {
        return format!("line {} ends in CR alone; save the file with LF or CRLF line endings", at + 1);
    }
    let stray = if error == Error::OnlyComments { warnings(text) } else { Vec::new() };
    if stray.is_empty() {
        return error.to_string();
    }
    format!("no credential found; write each alone on a line ({})", stray.join("; "))
}

/// The `loaded` file without the credentials that its `rejected` version no longer has outside comments.
/// `None` if there are none, or if that version is blank, as a file is while it is being written.
pub fn apply_removals(loaded: &str, rejected: &str) -> Option<String> {
    let (before, lines) = (credentials(loaded).ok()?, judged_lines(rejected));
    let is_kept = |credential: &&str| lines.iter().any(|(_, line, _)| line.contains(credential));
    let kept: Vec<&str> = before.iter().map(|(_, credential)| *credential).filter(is_kept).collect();
    (kept.len() < before.len() && !rejected.trim().is_empty()).then(|| kept.join("\n"))
}

/// Every line that is neither blank nor a comment. Earlier releases take each for a credential.
pub fn uncommented_lines(text: &str) -> impl Iterator<Item = &str> {
    judged_lines(text).into_iter().map(|(_, line, _)| line)
}

fn judged_lines(text: &str) -> Vec<(usize, &str, Verdict)> {
    let lines = (1..).zip(text.lines()).filter(|(_, raw)| !raw.trim().is_empty() && !is_comment(raw.trim()));
    let mut lines: Vec<_> = lines.map(|(number, raw)| (number, raw.trim(), stray::judge(raw))).collect();
    if lines.iter().any(|(_, _, verdict)| matches!(verdict, Verdict::Credential | Verdict::Decorated(_))) {
        let has_random = lines.iter().any(|(_, line, _)| stray::has_random_word(line));
        let is_word = |line: &str| line.chars().all(char::is_alphabetic);
        let has_parts = |line: &str| line.contains(|c: char| !c.is_alphanumeric());
        for (_, line, verdict) in &mut lines {
            *verdict = match *verdict {
                Verdict::Doubtful(what) => Verdict::Stray(what),
                Verdict::Credential if !has_random || stray::has_random_word(line) => Verdict::Credential,
                Verdict::Credential if is_word(line) || has_parts(line) => Verdict::Decorated("a name"),
                other => other,
            };
        }
    }
    lines
}

/// Whether a line is a comment, a separator or a PEM boundary, all of which are easy to guess. Markers such as `//` and
/// `;` count only as a word of their own, because a random credential can start with them.
fn is_comment(line: &str) -> bool {
    let mut first_word = line.chars().take_while(|c| !c.is_whitespace());
    line.starts_with('#') || line.starts_with("-----") || first_word.all(|c| "/*;=-".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: impl AsRef<[u8]>) -> Result<Vec<String>, Error> {
        Ok(credentials(&decode(bytes.as_ref())?)?.into_iter().map(|(_, line)| line.to_owned()).collect())
    }

    #[test]
    fn comments_and_byte_order_marks_are_not_credentials() {
        for file in [
            "#\n# Admin tokens\n#\nnew\nold\n",
            "\u{feff}new\r\nold",
            "\u{feff}# tokens\r\n new \r\n\r\n\t#revoked\r\nold\r\n",
            "\u{feff}new\n\u{feff}# second file\n\u{feff}old\n",
            "---\n=====\n/* tokens */\n// current\nnew\n; retired soon\n;\nold\n",
            "-----BEGIN KEY-----\nnew\nold\n-----END KEY-----\n",
        ] {
            assert_eq!(read(file).unwrap(), ["new", "old"], "{file:?}");
        }
    }

    #[test]
    fn comment_characters_inside_a_credential_are_part_of_it() {
        for line in ["a#b", "a # b", "//8Ab+==", "--x_9", ";q", "two words"] {
            assert_eq!(read(line).unwrap(), [line]);
        }
    }

    const TOKEN: &str = "9f86d081884c7d659a2feaa0c55ad015";

    #[test]
    fn stray_lines_are_not_credentials_and_are_named() {
        let anywhere = "```\n```text\n~~~\n{\n},\n]\n\"\"\"\n...\n|---|\n\u{200b}\nEOF\nnull\n[tokens]\n[[users]]\nalice:\n\
            Admin tokens\nHeadwater cluster secret\nTokens for the admin API\nkind: Secret\napiVersion: v1\n\
            \x20 name: headwater-admin\n  token: OWY4NmQwODE4ODRj\n\"token\": \"9f86d081884c\",\nname = \"prod\"\nTOKEN=\n\
            HEADWATER_PORT=4222\ntoken: |\n${ADMIN_TOKEN}\n$ADMIN_TOKEN\n$(openssl rand -hex 32)\n{{ .Values.token }}\n\
            <your token>\n<!-- old -->\ncat > token <<EOF\n$ cat token\n> note\n**Tokens**\n__Tokens:__\nYOUR_TOKEN_HERE\nREPLACE_ME\n<<<<<<< HEAD\n>>>>>>> 1a2b3c4d\n\
            bash: openssl: command not found\nError from server (NotFound): secrets \"a\" not found";
        let beside_a_credential =
            "token\nTokens\nProduction\nname,token\nadmin tokens\nDo not share\nRotated 2026-01-01\ntoken: abc";
        for line in anywhere.lines().chain(beside_a_credential.lines()) {
            let file = format!("# tokens\n{line}\n{TOKEN}\n");
            assert_eq!(read(&file).unwrap(), [TOKEN], "{line:?}");
            let message = warnings(&file);
            assert!(matches!(&message[..], [only] if only.starts_with("line 2 is ignored")), "{line:?}: {message:?}");
        }
        for line in anywhere.lines() {
            let message = explain(read(line).expect_err(line), line);
            assert!(message.contains("(line 1 is ignored") && !message.contains("9f86"), "{message}");
        }
        assert!(explain(Error::OnlyComments, "# tokens\rabc\r").starts_with("line 1 ends in CR alone"));
        assert!(warnings("new\rold\r")[0].contains("CR alone"));
        assert_eq!(warnings(&"{\n".repeat(25)).last().unwrap(), "5 more lines look stray");
    }

    #[test]
    fn prompts_dates_and_addresses_beside_a_credential_are_skipped() {
        let notes = "root@host:~# cat admin-token\nroot@host:~#\nroot@3f2a9c1b7d4e:/#\n[ann@ip-10-0-1-23 keys]$ cat t\n\
            ann@laptop ~ % cat t\n(venv) ann@host:~/src$\nbash-5.1$ cat t\nPS C:\\Users\\ann> type t\nC:\\keys>type t\n\
            ➜  ~ cat t\n2026-12-01\n2026-12-01T10:00:00Z\n1.12.2026\n12/01/2026 10:00\nalice@example.com\n\
            https://headwater.example.com/v1\nnats://localhost:4222\n10.0.0.1\n10.0.0.1:8222";
        for line in notes.lines() {
            let file = format!("{line}\n{TOKEN}\n");
            assert_eq!(read(&file).unwrap(), [TOKEN], "{line:?}");
            assert!(warnings(&file)[0].starts_with("line 1 is ignored"), "{line:?}");
            assert_eq!((read(line).unwrap(), warnings(line).len()), (vec![line.to_owned()], 1));
        }
    }

    #[test]
    fn other_guessable_lines_beside_a_random_credential_get_a_warning() {
        let joined = format!("{TOKEN}root@host:~# exit");
        let phrase = "2026-12-01 correct horse battery staple";
        for line in ["/etc/headwater/token", "prod-cluster", "example.com", "P@ss.word", "v1.2.3", phrase, &joined] {
            let file = format!("{line}\n{TOKEN}\n");
            assert_eq!(read(&file).unwrap(), [line, TOKEN]);
            assert!(warnings(&file).first().is_some_and(|it| it.starts_with("line 1 looks like")), "{line:?}");
        }
    }

    #[test]
    fn credentials_of_any_shape_keep_working() {
        let anywhere = "x\nabc\n1234\nsecret\nadmin\nadmin-token\nsésame\nuser:pass\nYQ==\nQUJD=\na=b\n!@#$%^&*\n$ecret\n{abc}\n\
            xK9mP2qL:\n[xK9mP2qL]\n<xK9#mP2qL>\n\"quoted\"\neyJhbGc.eyJzdWI.c2ln\ntwo words\ncorrect horse battery staple\n\
            Correct Horse Battery Staple\nmy secret is in the garden\nCLUSTER_SECRET=9f86d081884c7d65\n\
            {\"secret\":\"9f86d081884c7d65\"}\n550e8400-e29b-41d4-a716-446655440000\nCLUSTER_SECRET=correct-horse-battery-staple";
        assert_eq!(read(anywhere).unwrap(), anywhere.lines().collect::<Vec<_>>());
        for line in
            anywhere.lines().chain(["token", "admin token", "My dog is in the garden", "TOKEN=abc", "admin=hunter2"])
        {
            assert_eq!(read(line).unwrap(), [line]);
        }
        assert!(warnings(&format!("# tokens\n{TOKEN}\nabc1")).is_empty() && warnings("new\nold").is_empty());
        assert!(warnings(&format!("alice\n{TOKEN}"))[0].starts_with("line 1 looks like a name"));
        let message = warnings(&format!("TOKEN={TOKEN}"));
        assert_eq!(message, ["line 1 looks like a setting, but the whole line is used as a credential"]);
    }

    #[test]
    fn generated_passwords_are_not_taken_for_stray_text() {
        let mut state = 1_u64;
        for _ in 0..20_000 {
            let password: String = (0..24)
                .map(|_| {
                    state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    char::from(b'!' + u8::try_from((state >> 33) % 94).unwrap())
                })
                .collect();
            assert!(password.starts_with('#') || read(format!("{password}\nother")).unwrap().len() == 2, "{password}");
        }
    }

    #[test]
    fn a_rejected_file_still_revokes_what_it_lacks() {
        assert_eq!(apply_removals("old\nnew", "new\n{").as_deref(), Some("new"));
        assert_eq!(apply_removals("old", "#old").as_deref(), Some(""));
        assert_eq!(apply_removals("old", "\"token\": \"old\""), None);
        assert_eq!(apply_removals("old", " \n"), None);
    }

    #[test]
    fn an_endless_file_is_rejected() {
        assert_eq!(read_limited(io::repeat(0)).unwrap_err().to_string(), "the file is larger than 16 MiB");
        assert_eq!(read_limited(io::repeat(0).take(BYTES_MAX)).unwrap().len() as u64, BYTES_MAX);
    }

    #[test]
    fn a_file_without_a_readable_credential_is_rejected() {
        assert_eq!(read("\u{feff} \n"), Err(Error::Empty));
        assert_eq!(read("#token\n"), Err(Error::OnlyComments));
        assert_eq!(read(b"token\n# f\xfcr\n"), Err(Error::NotUtf8(2)));
        for text in ["token", "\u{feff}token"] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(read(text.encode_utf16().flat_map(order).collect::<Vec<_>>()), Err(Error::Utf16));
            }
        }
    }
}
