//! The CRDs that take validation rules and printer columns from the Stream's, so that the kinds cannot diverge.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt as _;
use serde_json::{Value, json};

use super::{finish, stream};
use crate::bucket::RENAMED;
use crate::{Account, Consumer, KeyValue, ObjectStore, User};

const RULES: &str = "x-kubernetes-validations";
const COLUMNS: &str = "additionalPrinterColumns";

/// The CRD of `Consumer`.
pub fn consumer() -> CustomResourceDefinition {
    derive(Consumer::crd(), "durableName", &["replicas"], |version, _| {
        let spec = &mut version["schema"]["openAPIV3Schema"]["properties"]["spec"];
        spec["required"] = json!(["streamName"]);
        spec.as_object_mut().expect("a spec is an object").remove("default");
    })
}

/// The CRD of `KeyValue`.
pub fn key_value() -> CustomResourceDefinition {
    derive(KeyValue::crd(), "bucket", &[], |version, stream| {
        copy_columns(version, stream);
        let rules = version["schema"]["openAPIV3Schema"][RULES].as_array_mut().expect("it has the rules for names");
        let bucket = "(has(self.spec.bucket) ? self.spec.bucket : self.metadata.name)";
        rules.push(json!({
            "rule": format!(
                "has(self.spec.mirror) || !has(oldSelf.spec.mirror) || (has(oldSelf.spec.mirror.subjectTransforms) \
                 && oldSelf.spec.mirror.subjectTransforms.exists(t, has(t.dest))) \
                 || oldSelf.spec.mirror.name == {bucket} || oldSelf.spec.mirror.name == 'KV_' + {bucket}"
            ),
            "message": "spec.mirror cannot be removed: the keys are stored under the origin's name, where clients of \
                        this bucket would not find them",
        }));
    })
}

/// The CRD of `ObjectStore`.
pub fn object_store() -> CustomResourceDefinition {
    derive(ObjectStore::crd(), "bucket", &[], copy_columns)
}

/// The CRD of `Account`.
pub fn account() -> CustomResourceDefinition {
    derive(Account::crd(), "name", &["name", "maxConsumers"], |version, _| {
        let rules = version["schema"]["openAPIV3Schema"][RULES].as_array_mut().expect("it has the rules for names");
        rules.push(json!({
            "rule": "has(self.spec.name) || size(self.metadata.name) <= 64",
            "message": "spec.name is required when metadata.name has more than 64 characters",
        }));
    })
}

/// The CRD of `User`.
pub fn user() -> CustomResourceDefinition {
    finish(User::crd())
}

fn copy_columns(version: &mut Value, stream: &Value) {
    version[COLUMNS] =
        items(&stream[COLUMNS]).filter(|column| column["jsonPath"] != ".spec.subjects").cloned().collect();
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// `name` is the field with the name on the server. `adjust` gets the served version of this CRD and of the Stream's.
fn derive(
    crd: CustomResourceDefinition,
    name: &str,
    not_inherited: &[&str],
    adjust: impl FnOnce(&mut Value, &Value),
) -> CustomResourceDefinition {
    let (mut crd, stream) = (json!(finish(crd)), json!(stream()));
    let (version, stream) = (&mut crd["spec"]["versions"][0], &stream["spec"]["versions"][0]);
    let root = &mut version["schema"]["openAPIV3Schema"];
    root[RULES] = name_rules(name);
    inherit(&mut root["properties"]["spec"], &stream["schema"]["openAPIV3Schema"]["properties"]["spec"], not_inherited);
    adjust(version, stream);
    serde_json::from_value(crd).expect("the CRD keeps its shape")
}

fn name_rules(field: &str) -> Value {
    let name = |object: &str| format!("(has({object}.spec.{field}) ? {object}.spec.{field} : {object}.metadata.name)");
    json!([
        {"rule": format!("{} == {}", name("self"), name("oldSelf")), "message": format!("spec.{field} is immutable")},
        {
            "rule": format!("has(self.spec.{field}) || !self.metadata.name.contains('.')"),
            "message": format!("spec.{field} is required when metadata.name contains a dot"),
        },
    ])
}

/// Gives each field that a Stream also has the Stream's schema and rules. Descriptions stay.
fn inherit(spec: &mut Value, stream: &Value, not_inherited: &[&str]) {
    let mut rules: Vec<Value> = items(&spec[RULES]).cloned().collect();
    for (field, schema) in spec["properties"].as_object_mut().into_iter().flatten() {
        let field = field.as_str();
        let theirs = RENAMED.iter().find(|(ours, _)| *ours == field).map_or(field, |(_, theirs)| *theirs);
        let Some(inherited) = stream["properties"].get(theirs).filter(|_| !not_inherited.contains(&field)) else {
            continue;
        };
        let description = schema["description"].take();
        *schema = serde_json::from_str(&inherited.to_string().replace(theirs, field)).expect("only a name changed");
        schema["description"] = description;
        rules.extend(items(&stream[RULES]).filter(|rule| rule["fieldPath"] == format!(".{field}")).cloned());
    }
    spec[RULES] = rules.into();
}
