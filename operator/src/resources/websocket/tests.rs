use headwater_crds::StreamCluster;
use headwater_plan::Now;
use headwater_plan::cluster::addresses::{advertised_with_tls, certificate_warning};
use headwater_plan::cluster::names::websocket_url;

use super::*;
use crate::resources::tests::blueprint;
use crate::resources::{Platform, check_overrides, config};

const MUTUAL: &str = "tls: {secretName: t, clientCertificates: true}";

fn spec(fields: &str) -> StreamClusterSpec {
    serde_yaml::from_str(&format!("{{{fields}}}")).unwrap()
}

fn object(spec: &StreamClusterSpec, kind: &str, name: &str) -> Value {
    let manifests = blueprint(spec).manifests().unwrap();
    manifests.into_iter().find(|manifest| manifest.resource.kind == kind && manifest.name == name).unwrap().object
}

fn pod(spec: &StreamClusterSpec) -> Value {
    object(spec, "StatefulSet", "headwater")["spec"]["template"]["spec"].take()
}

fn variables(spec: &StreamClusterSpec) -> Vec<Value> {
    pod(spec)["containers"][0]["env"].as_array().unwrap().clone()
}

/// The settings in the node's file whose keys have this prefix, without it.
fn file(spec: &StreamClusterSpec, prefix: &str) -> Value {
    let table: toml::Table = config::settings(&blueprint(spec)).unwrap().parse().unwrap();
    table.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, value.as_str()?))).collect()
}

#[test]
fn a_port_that_is_off_changes_no_object() {
    let (without, off) = (spec(""), spec("websocket: {enabled: false, advertise: '{pod}:1', tls: {secretName: w}}"));
    assert_eq!(blueprint(&without).manifests(), blueprint(&off).manifests());
    assert_eq!(websocket_url("shop", "headwater", &off), None);
}

/// An old node exits on an unknown key of its file, and ignores an unknown variable.
#[test]
fn the_settings_are_in_the_file_and_no_pod_address_is_advertised() {
    let least = json!({"listen": "0.0.0.0:8080", "advertise": "none", "same-origin": "false", "compression": "false"});
    assert_eq!(file(&spec("websocket: {}"), "websocket-"), least);
    assert_eq!(variables(&spec("websocket: {}")), variables(&spec("")));
    let all = spec(
        "websocket: {port: 9222, allowedOrigins: ['https://a.example.com', 'http://b:81'], sameOrigin: true, \
         compression: true, noAuthUser: guest, advertise: 'a:1'}",
    );
    let expected = json!({
        "listen": "0.0.0.0:9222", "allowed-origins": "https://a.example.com,http://b:81", "same-origin": "true",
        "compression": "true", "no-auth-user": "guest",
    });
    assert_eq!(file(&all, "websocket-"), expected);
}

#[test]
fn the_service_and_the_policy_find_the_port_by_name() {
    let spec = spec("websocket: {port: 9222}");
    let declared = json!({"name": "websocket", "containerPort": 9222, "protocol": "TCP"});
    assert_eq!(pod(&spec)["containers"][0]["ports"][3], declared);
    let published =
        json!({"name": "websocket", "port": 9222, "targetPort": "websocket", "appProtocol": "kubernetes.io/ws"});
    assert_eq!(object(&spec, "Service", "headwater")["spec"]["ports"][1], published);
    let rule = json!({"ports": [{"protocol": "TCP", "port": "websocket"}]});
    assert_eq!(object(&spec, "NetworkPolicy", "headwater")["spec"]["ingress"][3], rule);
}

#[test]
fn the_url_follows_tls_and_the_service() {
    let patched = |port: &str| format!("websocket: {{}}, service: {{spec: {{ports: [{{name: websocket, {port}}}]}}}}");
    for (fields, expected) in [
        ("websocket: {}".to_owned(), Some("ws://headwater.shop.svc:8080")),
        (format!("{MUTUAL}, {}", patched("port: 443")), Some("wss://headwater.shop.svc:443")),
        (format!("{MUTUAL}, websocket: {{tls: {{enabled: false}}}}"), Some("ws://headwater.shop.svc:8080")),
        (patched("$patch: delete"), None),
    ] {
        let spec = spec(&fields);
        assert_eq!(check_overrides(&spec), Ok(()), "{fields}");
        assert_eq!(websocket_url("shop", "headwater", &spec).as_deref(), expected, "{fields}");
        let service = object(&spec, "Service", "headwater");
        let scheme = service["spec"]["ports"][1]["appProtocol"].as_str().and_then(|it| it.rsplit('/').next());
        assert_eq!(scheme, expected.and_then(|url| url.split(':').next()), "{fields}");
    }
}

#[test]
fn tls_is_that_of_the_client_port_unless_the_spec_says_otherwise() {
    // For each file of the port, the Secret and key that are mounted at its path.
    let mounted = |spec: &StreamClusterSpec| -> Vec<Option<String>> {
        let (pod, settings) = (pod(spec), file(spec, "websocket-tls-"));
        let sources = pod["volumes"][0]["projected"]["sources"].as_array().unwrap();
        let source = |setting: &str| {
            let path = settings[setting].as_str()?.strip_prefix("/etc/headwater/").unwrap();
            let secret = &sources.iter().find(|it| it["secret"]["items"][0]["path"] == path).unwrap()["secret"];
            Some(format!("{}/{}", secret["name"].as_str()?, secret["items"][0]["key"].as_str()?))
        };
        ["cert-file", "key-file", "ca-file"].into_iter().map(source).collect()
    };
    for (tls, files, is_plain) in [
        ("{}", "", false),
        ("{enabled: true}", "", false),
        ("{enabled: false, clientCertificates: false}", "", true),
        ("{clientCertificates: false}", "t/tls.crt t/tls.key", false),
        ("{secretName: w, clientCertificates: false}", "w/tls.crt w/tls.key", false),
        ("{secretName: w, clientCertificates: true}", "w/tls.crt w/tls.key w/ca.crt", false),
    ] {
        let spec = spec(&format!("{MUTUAL}, websocket: {{tls: {tls}}}"));
        assert_eq!(mounted(&spec).into_iter().flatten().collect::<Vec<_>>().join(" "), files, "{tls}");
        assert_eq!(file(&spec, "websocket-")["no-tls"] == "true", is_plain, "{tls}");
    }
}

#[test]
fn a_pods_service_has_the_port_only_if_its_node_advertises_an_address_of_its_own() {
    let with = |address: &str| {
        spec(&format!("podServices: {{advertise: '{{pod}}:4222'}}, websocket: {{advertise: '{address}'}}"))
    };
    let has_port = |address| object(&with(address), "Service", "headwater-1")["spec"]["ports"][1].is_object();
    assert_eq!([has_port("ws.example.com:443"), has_port("{pod}.example.com:443")], [false, true]);
    let env = variables(&with("{pod}.example.com:3044{ordinal}"));
    let expected = json!({"name": ADVERTISE_ENV, "value": "$(HEADWATER_NAME).example.com:3044$(POD_ORDINAL)"});
    assert_eq!(env.last(), Some(&expected));
    assert_eq!(env.iter().filter(|variable| variable["name"] == "POD_ORDINAL").count(), 1);
}

#[test]
fn an_advertised_host_that_the_ports_certificate_lacks_is_named() {
    let websocket = "websocket: {advertise: 'ws{ordinal}:443', tls: {secretName: w}}";
    assert!(advertised_with_tls(&spec(websocket)).is_empty());
    let cluster = StreamCluster::new("headwater", spec(&format!("podServices: {{}}, {websocket}")));
    let advertised = advertised_with_tls(&cluster.spec);
    let warning = certificate_warning(&cluster, &advertised[0], |host| host != "ws1", Now::from_unix_ms(0));
    let why = warning.unwrap().message;
    assert!(why.contains("Secret w is not valid for ws1,") && why.contains("websocket.advertise"), "{why}");
}

#[test]
fn with_ipv6_the_port_accepts_both_families() {
    let listens = |fields: &str| {
        let mut spec = spec(fields);
        Platform { ipv6: true, openshift: false }.add_defaults(&mut spec);
        assert_eq!(check_overrides(&spec), Ok(()));
        variables(&spec).into_iter().find(|variable| variable["name"] == LISTEN_ENV)
    };
    assert_eq!(listens("websocket: {port: 9222}").unwrap()["value"], "[::]:9222");
    assert_eq!(listens(""), None);
}

#[test]
fn patches_that_contradict_the_port_or_take_it_are_rejected_by_path() {
    let containers = |field: &str, container: &str| format!("podTemplate: {{spec: {{{field}: [{{{container}}}]}}}}");
    let node = |fields: &str| containers("containers", &format!("name: node, {fields}"));
    let sidecar = |port: &str| containers("containers", &format!("name: proxy, image: a, ports: [{{{port}}}]"));
    let init = |more: &str| {
        containers("initContainers", &format!("name: i, image: a, ports: [{{containerPort: 8080}}]{more}"))
    };
    let client_ca = node("env: [{name: HEADWATER_TLS_CA_FILE, value: /ca}]");
    for (websocket, patch, expected) in [
        ("{}", sidecar("name: web, containerPort: 8080"), "containers[proxy].ports[web] clashes"),
        ("{}", sidecar("name: websocket, containerPort: 81"), "containers[proxy].ports[websocket] clashes"),
        ("{}", sidecar("name: web, containerPort: 8080, protocol: UDP"), ""),
        ("{port: 9222}", sidecar("name: web, containerPort: 8080"), ""),
        ("{enabled: false}", sidecar("name: websocket, containerPort: 8080"), ""),
        ("{}", init(""), ""),
        ("{}", init(", restartPolicy: Always"), "initContainers[i].ports[] clashes"),
        ("{}", node("ports: [{name: websocket, hostPort: 80}]"), ""),
        ("{}", node("ports: [{name: websocket, containerPort: 81}]"), "set spec.websocket.port"),
        ("{}", node("env: [{name: HEADWATER_WEBSOCKET_NO_TLS, value: 'true'}]"), "set spec.websocket"),
        ("{}", node("env: [{name: HEADWATER_WEBSOCKET_LISTEN, value: ':81'}]"), "set spec.websocket"),
        ("{enabled: false}", node("env: [{name: HEADWATER_WEBSOCKET_LISTEN, value: ':8080'}]"), "set spec.websocket"),
        ("{}", client_ca.clone(), ""),
        ("{tls: {enabled: false}}", client_ca.clone(), "set spec.websocket.tls.clientCertificates"),
        ("{tls: {enabled: false, clientCertificates: false}}", client_ca, ""),
        ("{}", "service: {spec: {ports: [{name: websocket, targetPort: 81}]}}".to_owned(), "targetPort cannot"),
        ("{advertise: 'a:6553{ordinal}'}", "replicas: 7".to_owned(), "websocket.advertise: the port of a:65536"),
    ] {
        let found = check_overrides(&spec(&format!("websocket: {websocket}, {patch}")));
        let why = found.err().map(|why| why.to_string()).unwrap_or_default();
        assert!(why.contains(expected) && why.is_empty() == expected.is_empty(), "{websocket} {patch}: {why}");
    }
}
