//! The objects of a cluster, as YAML and as Kubernetes reads them.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde::Serialize;
use serde::de::DeserializeOwned;

use headwater_plan::roll::Budget;

use super::*;

fn spec(yaml: &str) -> StreamClusterSpec {
    serde_yaml::from_str(yaml).unwrap()
}

pub(super) fn blueprint(spec: &StreamClusterSpec) -> Blueprint<'_> {
    Blueprint {
        namespace: "shop",
        name: "headwater",
        uid: "0b1c",
        spec,
        default_image: "headwater:0.1.0",
        operator_namespace: "operators",
        bootstrap_size: 3,
        replicas: spec.replicas(),
        pvc_size: None,
        wal_size: None,
        wal_stage: WalStage::Unchanged,
        security: SecurityPlan::default(),
    }
}

fn yaml(manifests: &[Manifest]) -> String {
    let documents: Vec<String> =
        manifests.iter().map(|manifest| serde_yaml::to_string(&manifest.object).unwrap()).collect();
    documents.join("---\n")
}

const EVERYTHING: &str = r#"
replicas: 5
image: registry.example/headwater:2@sha256:0123
imagePullPolicy: Always
imagePullSecrets: [{name: registry}]
storage: {size: 1Ti, storageClassName: fast}
resources: {requests: {cpu: 2}, limits: {memory: 4Gi}}
affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: []}}
nodeSelector: {disk: nvme}
tolerations: [{key: streams, operator: Exists, effect: NoSchedule}]
topologySpreadConstraints: [{maxSkew: 1, topologyKey: rack, whenUnsatisfiable: DoNotSchedule}]
podLabels: {team: shop}
podAnnotations: {note: kept}
config: {maxPayload: 8Mi, minFreeSpace: 1Gi, scrubRate: 0, scrubEvery: 12h, formatLevel: 1}
tls: {secretName: shop-tls, clientCertificates: true}
auth: {secretName: shop-users}
networkPolicy: {enabled: false}
"#;

const POD_SERVICES: &str = r#"
podServices:
  advertise: "{pod}.example.com:3042{ordinal}"
  service:
    metadata: {annotations: {hostname: "{pod}.example.com", port: "{ordinal}"}}
    spec: {type: NodePort, ports: [{name: client, nodePort: "3042{ordinal}"}]}
"#;

#[test]
fn an_empty_spec_is_a_cluster_of_three() {
    insta::assert_snapshot!("defaults", yaml(&blueprint(&spec("{}")).manifests().unwrap()));
}

#[test]
fn every_field_of_the_spec_is_in_the_objects() {
    insta::assert_snapshot!("everything", yaml(&blueprint(&spec(EVERYTHING)).manifests().unwrap()));
}

/// Kubernetes would either drop a misspelled field silently or reject it.
#[test]
fn kubernetes_reads_every_field() {
    fn reads<K: Serialize + DeserializeOwned>(object: &Value) {
        let read: K = serde_json::from_value(object.clone()).unwrap();
        assert_eq!(&serde_json::to_value(read).unwrap(), object);
    }
    let websocket = "{websocket: {advertise: '{pod}:1', tls: {secretName: w}}, podServices: {}}";
    for text in ["{}", EVERYTHING, POD_SERVICES, websocket] {
        let spec = spec(text);
        let budgets = [Budget::One, Budget::Unready, Budget::Nobody].map(|b| blueprint(&spec).disruption_budget(b));
        for manifest in blueprint(&spec).manifests().unwrap().into_iter().chain(budgets) {
            match manifest.resource.kind.as_str() {
                "ServiceAccount" => reads::<ServiceAccount>(&manifest.object),
                "ConfigMap" => reads::<ConfigMap>(&manifest.object),
                "Service" => reads::<Service>(&manifest.object),
                "NetworkPolicy" => reads::<NetworkPolicy>(&manifest.object),
                "PodDisruptionBudget" => reads::<PodDisruptionBudget>(&manifest.object),
                "StatefulSet" => reads::<StatefulSet>(&manifest.object),
                other => panic!("{other} is not checked"),
            }
        }
    }
}

/// The pod template. A change of it restarts the pods.
fn template(blueprint: &Blueprint<'_>) -> Value {
    let manifests = blueprint.manifests().unwrap();
    manifests.last().unwrap().object["spec"]["template"].clone()
}

#[test]
fn scaling_restarts_no_pod_and_new_settings_do() {
    let (three, five) = (spec("{}"), spec("{replicas: 5, storage: {size: 20Gi}, rollout: {paused: true}}"));
    assert_eq!(template(&blueprint(&three)), template(&blueprint(&five)));
    for changed in ["{config: {maxPayload: 2Mi}}", "{image: other}", "{resources: {requests: {cpu: 1}}}"] {
        assert_ne!(template(&blueprint(&three)), template(&blueprint(&spec(changed))), "{changed}");
    }
}

#[test]
fn another_volume_size_leaves_the_statefulset_unchanged() {
    let (old, new) = (spec("{storage: {size: 10Gi}}"), spec("{storage: {size: 20Gi}}"));
    let set = |spec| {
        let blueprint = Blueprint { pvc_size: Some("10Gi"), ..blueprint(spec) };
        blueprint.manifests().unwrap().pop().unwrap()
    };
    assert_eq!(set(&old), set(&new));
}

#[test]
fn a_wal_volume_is_claimed_mounted_and_configured_and_keeps_its_first_size() {
    let spec = spec("{storage: {storageClassName: fast, wal: {size: 4Gi}}}");
    let blueprint = Blueprint { wal_size: Some("2Gi"), ..blueprint(&spec) };
    let set = &blueprint.manifests().unwrap().pop().unwrap().object["spec"];
    let claim = &set["volumeClaimTemplates"][1];
    let found = [
        &claim["metadata"]["name"],
        &claim["spec"]["storageClassName"],
        &claim["spec"]["resources"]["requests"]["storage"],
    ];
    assert_eq!(found, ["wal", "fast", "2Gi"]);
    let mounts = set["template"]["spec"]["containers"][0]["volumeMounts"].as_array().unwrap();
    assert!(mounts.iter().any(|mount| mount["name"] == "wal" && mount["mountPath"] == "/wal"));
    assert!(config::settings(&blueprint).unwrap().contains("wal-dir = \"/wal\""));
}

#[test]
fn a_wal_volume_that_is_being_added_is_claimed_only_together_with_its_template() {
    use headwater_plan::roll::revisions::{Good, Revisions, Window};

    let (old, new) = (spec("{}"), spec("{storage: {wal: {}}}"));
    let wanted = |spec, wal_stage| {
        WantedSet::new(Blueprint { wal_stage, ..blueprint(spec) }.manifests().unwrap().pop().unwrap())
    };
    let claims = |good: &WantedSet, next: &WantedSet, window: Option<Window>| {
        let good = Good { revision: good.revision.clone(), template: good.template().clone(), ..Good::default() };
        let state = Revisions { wanted: next.revision.clone(), good: Some(good), window, ..Revisions::default() };
        next.manifest(&state).object["spec"]["volumeClaimTemplates"].as_array().unwrap().len()
    };
    let before = wanted(&old, WalStage::Unchanged);
    let [postponed, mounting, moving] =
        [WalStage::Postponed, WalStage::Mounting, WalStage::Moving].map(|stage| wanted(&new, stage));
    assert_eq!((&postponed.revision, claims(&before, &postponed, None)), (&before.revision, 1));
    assert_eq!([None, Some(Window::default())].map(|window| claims(&before, &mounting, window)), [1, 2]);
    assert_eq!(claims(&mounting, &moving, None), 2);
}

#[test]
fn only_a_cluster_with_a_wal_volume_reserves_its_name_and_path() {
    for pod in
        ["{volumes: [{name: wal}]}", "{containers: [{name: node, volumeMounts: [{name: x, mountPath: /wal/x}]}]}"]
    {
        let check = |storage| check_overrides(&spec(&format!("{{storage: {storage}, podTemplate: {{spec: {pod}}}}}")));
        assert!(check("{}").is_ok() && check("{wal: {}}").is_err(), "{pod}");
    }
}

#[test]
fn each_budget_maps_to_its_disruption_settings() {
    let spec = spec("{}");
    let says = |budget| {
        let spec = &blueprint(&spec).disruption_budget(budget).object["spec"];
        (spec["maxUnavailable"].as_i64(), spec["unhealthyPodEvictionPolicy"].as_str().unwrap().to_owned())
    };
    assert_eq!(says(Budget::One), (Some(1), "IfHealthyBudget".to_owned()));
    assert_eq!(says(Budget::Unready), (Some(0), "AlwaysAllow".to_owned()));
    assert_eq!(says(Budget::Nobody), (Some(0), "IfHealthyBudget".to_owned()));
}

#[test]
fn count_limits_reach_the_nodes() {
    let spec = spec("{config: {limits: {streams: 7, messageIds: 8}}}");
    let settings = config::settings(&blueprint(&spec)).unwrap();
    let limits: Vec<&str> = settings.lines().filter(|line| line.starts_with("max-")).collect();
    assert!(limits.len() == 2 && limits.contains(&"max-streams = 7") && limits.contains(&"max-message-ids = 8"));
}

#[test]
fn an_invalid_byte_size_names_its_setting() {
    let spec = spec("{config: {scrubRate: 100m}}");
    let problem = blueprint(&spec).manifests().unwrap_err();
    assert_eq!(
        problem.to_string(),
        r#"config.scrubRate: "100m" is not a number of bytes; write one such as 1048576, 1Mi or 1M"#
    );
}

#[test]
fn generated_secrets_are_random_and_have_no_owner() {
    let [admin, peers] = generated_secrets("headwater");
    assert_eq!((admin.name.as_str(), peers.name.as_str()), ("headwater-admin", "headwater-peers"));
    let (first, second) = (admin.generate("shop", "headwater"), admin.generate("shop", "headwater"));
    let token = |secret: &k8s_openapi::api::core::v1::Secret| secret.string_data.as_ref().unwrap()["token"].clone();
    assert_eq!(token(&first).len(), 64);
    assert_ne!(token(&first), token(&second));
    assert_eq!(first.metadata.owner_references, None);
}

#[test]
fn nodes_get_a_max_round_trip_only_if_the_spec_has_one() {
    let objects = |text: &str| yaml(&blueprint(&spec(text)).manifests().unwrap());
    assert!(objects("{config: {maxRoundTrip: 450ms}}").contains(r#"max-round-trip = "450ms""#));
    assert!(!objects("{}").contains("max-round-trip"));
}

#[test]
fn the_source_and_lifetime_of_a_certificate_restart_no_pod() {
    let of = |yaml: &str| template(&blueprint(&spec(yaml)));
    let https = of("security: {adminTLS: {enabled: true}}");
    assert_eq!(https, of("security: {adminTLS: {secretName: own}, certificateDuration: 30d}"));
    assert_eq!(https.to_string().matches(r#""scheme":"HTTPS""#).count(), 3);
    assert_eq!(of("{}"), of("security: {adminTLS: {enabled: false}, tokenForReads: false}"));
}

#[test]
fn an_override_cannot_contradict_the_security_settings() {
    let spec = spec("podTemplate: {spec: {containers: [{name: node, env: [{name: HEADWATER_CLUSTER_TLS_MODE}]}]}}");
    let error = check_overrides(&spec).unwrap_err().to_string();
    assert!(error.ends_with("TLS_MODE] cannot be overridden: set spec.security"));
}

#[test]
fn no_label_opens_the_admin_port_to_a_team() {
    let spec =
        spec("allowedNamespaces: [{name: bank, account: a}, {name: operators, account: b}, {name: shop, account: c}]");
    let policy = network::policy(&blueprint(&spec)).unwrap().object;
    let peers = policy["spec"]["ingress"][2]["from"].as_array().unwrap();
    let selectors: Vec<&Value> = peers.iter().filter_map(|peer| peer.get("namespaceSelector")).collect();
    let others = json!({"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["bank"]});
    assert_eq!(selectors, [&json!({"matchExpressions": [others]}); 2]);
}

#[test]
fn each_pod_that_stays_gets_a_service_with_its_placeholders_filled_in() {
    let spec = spec(POD_SERVICES);
    let services = |replicas| pod_services::services(&Blueprint { replicas, ..blueprint(&spec) });
    assert_eq!([1, 3, 5].map(|replicas| services(replicas).len()), [1, 3, 3]);
    let last = services(3).remove(2).object;
    assert_eq!(last["metadata"]["name"], "headwater-2");
    assert_eq!(last["metadata"]["annotations"], json!({"hostname": "headwater-2.example.com", "port": "2"}));
    assert_eq!(last["spec"]["selector"]["statefulset.kubernetes.io/pod-name"], "headwater-2");
    assert_eq!(last["spec"]["ports"][0]["nodePort"], 30422);
}

#[test]
fn of_the_pod_services_only_the_advertised_address_restarts_pods() {
    let of = |yaml: &str| template(&blueprint(&spec(yaml)));
    assert_eq!(of("{}"), of("podServices: {service: {spec: {type: LoadBalancer}}}"));
    assert_eq!(of("{}"), of("podServices: {enabled: false, advertise: '{pod}:1'}"));
    let advertising = of(POD_SERVICES);
    let env = advertising["spec"]["containers"][0]["env"].as_array().unwrap();
    // A variable can refer only to those before it.
    assert_eq!(env[env.len() - 2]["name"], "POD_ORDINAL");
    assert_eq!(env[env.len() - 1]["value"], "$(HEADWATER_NAME).example.com:3042$(POD_ORDINAL)");
    assert_eq!(advertising.to_string().matches("HEADWATER_CLIENT_ADVERTISE").count(), 1);
}

#[test]
fn pod_services_that_cannot_work_name_their_field() {
    let own = "podTemplate: {spec: {containers: [{name: node, env: [{name: HEADWATER_CLIENT_ADVERTISE}]}]}}";
    assert_eq!(check_overrides(&spec(own)), Ok(()));
    for (yaml, expected) in [
        (format!("{own}{POD_SERVICES}"), "cannot be overridden: set spec.podServices.advertise"),
        ("{replicas: 7, podServices: {advertise: 'a:6553{ordinal}'}}".to_owned(), "the port of a:65536 must be"),
        ("podServices: {service: {spec: {selector: {}}}}".to_owned(), "podServices.service.spec.selector cannot"),
    ] {
        let error = check_overrides(&spec(&yaml)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
