//! Decides whether a failed request may succeed later, and otherwise says what to change.
//!
//! The library exposes a response only as text. Its body can echo keys and tokens, so only chosen elements are shown.

use crate::{Error, Reason};

const STATUS: &str = "non-2xx status code: ";
/// Codes that come with a status of 4xx although a retry may succeed, and those of a full bucket.
const TRANSIENT_CODES: [&str; 14] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "IncompleteBody",
    "KMS.ThrottlingException",
    "OperationAborted",
    "QuotaExceeded",
    "RequestLimitExceeded",
    "RequestTimeout",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
    "XAmzContentSHA256Mismatch",
    "XMinioAdminBucketQuotaExceeded",
];
const UNTRUSTED: &str = "name the service's CA with --s3-ca-file, and check that its certificate is valid for that URL";

struct Failure {
    /// The error without the response's body.
    summary: String,
    status: Option<u16>,
    body: String,
}

impl Failure {
    fn of(error: &object_store::Error) -> Self {
        let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
        let (mut text, root) = (error.to_string(), causes.last().map(ToString::to_string).unwrap_or_default());
        if !text.contains(&root) {
            text = format!("{text}: {root}");
        }
        let Some((request, response)) = text.split_once(STATUS) else {
            return Self { summary: text, status: None, body: String::new() };
        };
        let (status, body) = response.split_once(':').unwrap_or((response, ""));
        Self {
            summary: format!("{request}{STATUS}{status}"),
            status: status.get(..3).and_then(|digits| digits.parse().ok()),
            body: body.to_owned(),
        }
    }

    /// The start of an XML element's text, or nothing.
    fn element(&self, name: &str) -> &str {
        let rest = self.body.split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest);
        let text = rest.split('<').next().unwrap_or_default();
        &text[..text.floor_char_boundary(200)]
    }

    fn is_transient(&self) -> bool {
        match self.status {
            None => !self.is_untrusted() && !self.summary.contains("Received redirect"),
            Some(501) => false,
            Some(408 | 429 | 499..) => true,
            Some(_) => TRANSIENT_CODES.contains(&self.element("Code")),
        }
    }

    fn is_untrusted(&self) -> bool {
        self.summary.contains("invalid peer certificate")
    }

    fn describe(&self, advice: &str) -> String {
        let mut text = self.summary.clone();
        for (separator, part) in [(": ", self.element("Code")), ("; ", advice)] {
            if !part.is_empty() {
                text.extend([separator, part]);
            }
        }
        text
    }

    /// The reason and the advice for a permanent failure of S3.
    fn diagnose(&self) -> (Reason, String) {
        let or = |name: &str, default: &'static str| match self.element(name) {
            "" => default.to_owned(),
            text => text.to_owned(),
        };
        let (reason, advice) = match (self.status, self.element("Code")) {
            _ if self.is_untrusted() => (Reason::Rejected, UNTRUSTED),
            (None | Some(300..=399), _)
            | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException" | "InvalidRegion") => {
                return (Reason::Rejected, format!("set --s3-region to {}", or("Region", "the bucket's region")));
            }
            (_, "InvalidObjectState") => {
                let class = or("StorageClass", "of an archive");
                let advice = format!(
                    "the object is in the storage class {class}; restore the objects under the prefix to a class \
                     that can be read at once, and remove the rule that archives them"
                );
                return (Reason::Rejected, advice);
            }
            (_, "RequestTimeTooSkewed") => (Reason::Rejected, "correct this host's clock"),
            (_, "NoSuchBucket") => (Reason::NotFound, "create the bucket, or correct its name"),
            (_, "InvalidBucketName") => (Reason::Rejected, "correct the bucket's name in --storage"),
            (_, code) if code.starts_with("KMS.") => {
                (Reason::AccessDenied, "check the bucket's KMS key, and the permission to use it")
            }
            (_, "ExpiredToken" | "TokenRefreshRequired") => {
                (Reason::AccessDenied, "the session token has expired; --s3-credentials has sources that renew it")
            }
            (Some(401 | 403), _) | (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken") => {
                (Reason::AccessDenied, "check the access keys or the role, and their permissions")
            }
            (Some(404), _) => (Reason::NotFound, "check --s3-endpoint and the bucket's name"),
            (Some(413), _) | (_, "EntityTooLarge") => {
                (Reason::Rejected, "raise the limit on a request's size in the service or its proxy")
            }
            // These codes have many causes, which only the message tells apart.
            (_, "InvalidRequest" | "InvalidArgument" | "NotImplemented") => {
                let message = or("Message", "no details");
                return (Reason::Rejected, format!("{message}; check --s3-endpoint and the bucket's settings"));
            }
            _ => (Reason::Rejected, "check --s3-endpoint, --s3-region and the bucket's settings"),
        };
        (reason, advice.to_owned())
    }
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error::{Generic, NotFound, PermissionDenied, Unauthenticated};
        if let Generic { source, .. } = &error
            && let Some(own) = source.downcast_ref::<Self>()
        {
            return own.reason.error(own);
        }
        let failure = Failure::of(&error);
        let (reason, advice) = match error {
            NotFound { .. } if failure.status.is_none() => (Reason::NotFound, String::new()),
            PermissionDenied { .. } | Unauthenticated { .. } if failure.status.is_none() => {
                (Reason::AccessDenied, String::new())
            }
            _ if failure.is_transient() => (Reason::StorageUnavailable, String::new()),
            _ => failure.diagnose(),
        };
        reason.error(format_args!("storage: {}", failure.describe(&advice)))
    }
}

/// `settings` is what to check if the service rejects the token.
pub(super) fn of_token_service(error: &object_store::Error, settings: &str) -> Error {
    let failure = Failure::of(error);
    // A parser's error can quote the keys.
    if !["Error performing", "Failed to read"].iter().any(|known| failure.summary.contains(known)) {
        Reason::StorageUnavailable.error("its response is incomplete or invalid")
    } else if failure.is_transient() {
        Reason::StorageUnavailable.error(failure.describe(""))
    } else if failure.is_untrusted() {
        Reason::Rejected.error(failure.describe(UNTRUSTED))
    } else {
        Reason::AccessDenied.error(failure.describe(&format!("check {settings}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(text: &str) -> Error {
        object_store::Error::Generic { store: "S3", source: format!("{STATUS}{text}").into() }.into()
    }

    #[test]
    fn an_error_document_is_reduced_to_its_code() {
        let error = response("400 Bad Request: <Error><Code>InvalidToken</Code><Token-0>secret</Token-0></Error>");
        assert_eq!(error.reason, Reason::AccessDenied);
        assert_eq!(
            error.message,
            "storage: Generic S3 error: non-2xx status code: 400 Bad Request: InvalidToken; \
             check the access keys or the role, and their permissions"
        );
    }

    #[test]
    fn a_body_that_is_not_xml_is_left_out() {
        let error = response("502 Bad Gateway: x-amz-security-token: secret");
        assert_eq!(error.reason, Reason::StorageUnavailable);
        assert!(error.message.ends_with("502 Bad Gateway"), "{error}");
    }
}
