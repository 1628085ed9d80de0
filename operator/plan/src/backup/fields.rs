//! Rewrites the command's errors for the author of a manifest, who sets fields and not flags.

use super::Task;

/// Flags, with what stands for each in a manifest.
const FIELDS: &[(&str, &str)] = &[
    ("--account", "spec.accounts"),
    ("--admin-token-file", "the StreamCluster's admin token"),
    ("--as", "spec.newName"),
    ("--exclude", "spec.exclude"),
    ("--if-exists", "spec.ifBackupExists"),
    ("--json", "the pod's termination message"),
    ("--keep-last", "spec.retention.keepLast"),
    ("--keep-within", "spec.retention.keepWithin"),
    ("--max-store-size", "the StreamCluster's spec.config.maxStoreSize"),
    ("--min-free-space", "the StreamCluster's spec.config.minFreeSpace"),
    ("--no-consumers", "spec.consumers: false"),
    ("--no-origins", "spec.origins: false"),
    ("--no-placement", "spec.placement: false"),
    ("--replicas", "spec.replicas"),
    ("--request-timeout", "the Job's time limit for a request"),
    ("--restore-id", "metadata.uid"),
    ("--result-file", "the pod's termination message"),
    ("--s3-ca-file", "spec.storage.s3.caSecretName"),
    ("--s3-endpoint", "spec.storage.s3.endpoint"),
    ("--s3-region", "spec.storage.s3.region"),
    ("--s3-retry-for", "the Job's time for retries"),
    ("--s3-sts-endpoint", "spec.storage.s3.webIdentity.stsEndpoint"),
    ("--skip-existing", "spec.skipExisting"),
    ("--storage", "spec.storage"),
    ("--stream", "spec.streams"),
    ("--subject", "spec.subjects"),
    ("--up-to-seq", "spec.upToSequence"),
    ("--up-to-time", "spec.upToTime"),
    ("--url", "the StreamCluster's admin URL"),
    ("--verify", "spec.verify"),
    ("--wait", "the Job's wait for the replicas"),
];

impl Task<'_> {
    /// The text with each flag replaced by its field. Anything else that starts with `--` may be a stream's name.
    pub(super) fn in_own_terms(&self, text: &str) -> String {
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        let rewrite = |piece: &str| {
            let word = piece.trim_end_matches(|c| !is_part(c));
            format!("{}{}", self.field(word).unwrap_or(word), &piece[word.len()..])
        };
        // The field's name already has the flag's value.
        let text =
            text.replace("credentials web-identity", "credentials").replace("credentials pod-identity", "credentials");
        text.split_inclusive(|c| !is_part(c)).map(rewrite).collect()
    }

    /// What to do if this output of the command says that it does not know a flag.
    pub(super) fn outdated_image(&self, output: &str) -> Option<String> {
        let flag = output.split_once("unexpected argument '")?.1.split(['\'', '=']).next()?;
        let (field, cluster) = (self.field(flag)?, self.cluster);
        Some(format!("the image is too old for {field}; upgrade spec.image of StreamCluster {cluster}"))
    }

    fn field(&self, flag: &str) -> Option<&'static str> {
        let s3 = self.storage.s3.as_ref();
        Some(match flag {
            "--id" if self.kind == "Restore" => "spec.backupID",
            "--id" => "the backup's ID",
            "--s3-credentials" if s3.is_some_and(|s3| s3.web_identity.is_some()) => "spec.storage.s3.webIdentity",
            "--s3-credentials" if s3.is_some_and(|s3| s3.pod_identity.is_some()) => "spec.storage.s3.podIdentity",
            "--s3-credentials" => "spec.storage.s3",
            "AWS_ROLE_ARN" if s3?.web_identity.as_ref()?.role_arn.is_some() => "spec.storage.s3.webIdentity.roleARN",
            _ => FIELDS.iter().find(|(known, _)| *known == flag)?.1,
        })
    }

    /// What to do if this error is about a variable that a webhook should have set.
    pub(super) fn missing_injection(&self, message: &str) -> Option<String> {
        let s3 = self.storage.s3.as_ref().filter(|_| message.contains("AWS_") && message.contains("not set"))?;
        let account = s3.service_account()?;
        Some(if s3.web_identity.is_some() {
            format!("set spec.storage.s3.webIdentity.roleARN, or annotate ServiceAccount {account} for the EKS webhook")
        } else {
            format!("create an EKS Pod Identity association for ServiceAccount {account}")
        })
    }
}
