//! The bearer tokens that mutating admin requests must carry.

use headwater_credentials::credential_file::{credentials, explain};
use headwater_host::watched_files::Unusable;

/// The tokens in `--admin-token-file`. During a rotation there are several.
pub(crate) struct AdminTokens(Vec<String>);

impl AdminTokens {
    /// Reads one token per line.
    ///
    /// # Errors
    /// What is wrong with the text.
    pub(crate) fn parse(text: &str) -> Result<Self, Unusable> {
        let tokens = credentials(text).map_err(|why| explain(why, text))?;
        Ok(Self(tokens.into_iter().map(|(_, token)| token.to_owned()).collect()))
    }

    /// Admits nobody.
    pub(crate) fn none() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `given` is one of the tokens.
    pub(crate) fn admit(&self, given: &str) -> bool {
        // All are compared, so that the timing does not reveal which one matched.
        self.0.iter().fold(false, |known, token| known | same(token.as_bytes(), given.as_bytes()))
    }
}

/// Compares without stopping at the first difference, so that the timing reveals only the length.
fn same(a: &[u8], b: &[u8]) -> bool {
    let difference = a.iter().zip(b).fold(0_u8, |acc, (x, y)| std::hint::black_box(acc | (x ^ y)));
    a.len() == b.len() && difference == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_line_is_not_a_token() {
        let tokens = AdminTokens::parse("#\n# Admin tokens\ntoken\n").unwrap();
        assert_eq!(["#", "# Admin tokens", "token"].map(|given| tokens.admit(given)), [false, false, true]);
    }

    #[test]
    fn both_tokens_are_accepted_during_a_rotation() {
        let admits = |file: &str, given: &str| AdminTokens::parse(file).unwrap().admit(given);
        for (file, own) in [("old", "old"), (" old \n", "old"), ("\r\nnew\r\n\r\nold\r\n", "new")] {
            assert!(admits(file, "old"), "{file:?}");
            assert_eq!(admits(file, "new"), own == "new", "{file:?}");
            for wrong in ["", "ol", "old2", "olD", "new\r\n\r\nold"] {
                assert!(!admits(file, wrong), "{file:?} admits {wrong:?}");
            }
        }
        for empty in ["", " \n\n"] {
            assert_eq!(AdminTokens::parse(empty).err().unwrap().why, "the file is empty");
        }
    }
}
