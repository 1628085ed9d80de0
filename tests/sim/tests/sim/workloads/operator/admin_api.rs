//! The calls of `headwater-admin-client`, whose HTTP client cannot use the simulated network.

use std::time::Duration;

use headwater_admin_client::ClientError;
use headwater_plan::{ACCOUNT, Request};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::kubernetes::STREAM;
use crate::client::http;
use crate::world::name_of;

const READ_TIMEOUT: Duration = Duration::from_secs(3);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) struct Call {
    method: &'static str,
    path: String,
    body: Value,
}

pub(super) fn stream_path() -> String {
    format!("/v1/streams/{ACCOUNT}/{STREAM}")
}

impl Call {
    pub(super) fn get(path: &str) -> Self {
        Self { method: "GET", path: path.to_owned(), body: Value::Null }
    }

    pub(super) fn post(path: &str, body: &impl serde::Serialize) -> Self {
        Self { method: "POST", path: path.to_owned(), body: json!(body) }
    }

    pub(super) fn of(request: &Request) -> Self {
        match request {
            Request::Put(body) => Self { method: "PUT", ..Self::post(&stream_path(), body) },
            Request::Delete(body) => Self { method: "DELETE", ..Self::post(&stream_path(), body) },
            Request::Durability(body) => Self::post(&format!("{}/durability/step", stream_path()), body),
            Request::Transfer(body) => Self::post("/v1/leadership/transfer", body),
        }
    }

    pub(super) async fn send<Answer: DeserializeOwned>(&self, host: usize) -> Result<Answer, ClientError> {
        let limit = if self.method == "GET" { READ_TIMEOUT } else { CHANGE_TIMEOUT };
        let Ok(Some(response)) = timeout(limit, http::request(host, self.method, &self.path, &self.body)).await else {
            return Err(ClientError::Unreachable { url: name_of(host).to_string(), why: "no answer".to_owned() });
        };
        if !(200..300).contains(&response.status) {
            let text = |key: &str| response.body[key].as_str().unwrap_or_default().to_owned();
            return Err(ClientError::Refused { status: response.status, code: text("code"), message: text("message") });
        }
        Ok(serde_json::from_value(response.body).expect("the client can read a node's answer"))
    }
}
