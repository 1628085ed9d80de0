//! The token that changing calls must carry.

use headwater_credentials::credential_file::{credentials, explain};
use headwater_host::watched_files::Unusable;

/// What the file of `--admin-token-file` holds: a token, or while it is being replaced the old and the new one.
pub(crate) struct AdminTokens(Vec<String>);

impl AdminTokens {
    /// One token a line.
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

    /// Whether a caller who gives this may change things.
    pub(crate) fn admit(&self, given: &str) -> bool {
        // All are compared, so that the time taken does not tell which it is.
        self.0.iter().fold(false, |known, token| known | same(token.as_bytes(), given.as_bytes()))
    }
}

/// Compares without stopping at the first difference, so that the time taken tells nothing but the length.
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
    fn while_it_is_replaced_both_tokens_are_taken() {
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
