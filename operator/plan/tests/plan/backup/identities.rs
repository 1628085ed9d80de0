//! How a Job gets its S3 keys.

use super::*;

fn with_s3(identity: &str) -> Backup {
    object(&format!("storage: {{s3: {{bucket: abc, {identity}}}}}"))
}

fn variables(pod: &Value) -> Vec<&str> {
    let env = pod["containers"][0]["env"].as_array().unwrap();
    env.iter().filter_map(|each| each["name"].as_str()).filter(|name| name.starts_with("AWS_")).collect()
}

#[test]
fn static_keys_need_no_flag_that_a_released_image_lacks() {
    let job = planned(&restore("ifBackupExists: false"), "").unwrap();
    assert!(!command(&job).contains("--s3-credentials") && !command(&job).contains("--if-exists"));
    assert_eq!(job["spec"]["template"]["spec"]["serviceAccountName"], "headwater");
}

#[test]
fn an_identity_runs_as_its_service_account_without_keys_or_an_api_token() {
    for (field, mode) in [("webIdentity", "web-identity"), ("podIdentity", "pod-identity")] {
        let job = planned(&with_s3(&format!("{field}: {{serviceAccountName: saver}}")), "").unwrap();
        assert!(command(&job).ends_with(&format!("--s3-credentials={mode}")), "{}", command(&job));
        let pod = &job["spec"]["template"]["spec"];
        assert_eq!(pod["serviceAccountName"], "saver");
        assert_eq!(pod["automountServiceAccountToken"], false);
        assert!(variables(pod).is_empty());
    }
}

#[test]
fn a_role_gets_a_projected_token_for_the_token_service_only() {
    let backup = with_s3("webIdentity: {serviceAccountName: saver, roleARN: 'arn:r', stsEndpoint: 'https://sts'}");
    let job = planned(&backup, "").unwrap();
    assert!(command(&job).ends_with("--s3-sts-endpoint=https://sts"));
    let pod = &job["spec"]["template"]["spec"];
    assert_eq!(variables(pod), ["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"]);
    assert_eq!(pod["volumes"][1]["projected"]["sources"][0]["serviceAccountToken"]["audience"], "sts.amazonaws.com");
}

#[test]
fn a_missing_service_account_or_webhook_is_named() {
    let backup = &mut with_s3("webIdentity: {serviceAccountName: saver}");
    let without_pod = (run(1, "", &json!({})).0, Pod::default());
    assert!(observe(backup, &[without_pod], 2).ends_with("check that ServiceAccount saver exists"));
    let unset = r#"{"error": {"reason": "AccessDenied", "message": "AWS_ROLE_ARN is not set"}}"#;
    let found = observe(backup, &[run(1, "Failed", &exited(3, unset))], 2);
    assert!(found.contains("set spec.storage.s3.webIdentity.roleARN, or annotate ServiceAccount saver"), "{found}");
}
