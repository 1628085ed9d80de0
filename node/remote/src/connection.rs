//! JetStream requests over a client connection that is opened on demand.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{AuthError, Client, ConnectErrorKind, ConnectOptions, Event, Request, RequestErrorKind, ServerInfo};
use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_protocol::api::error::ApiError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, Semaphore, broadcast};
use tokio::time::Instant;

use crate::login::{LoadError, Login};
use crate::reader::SharedPulls;
use crate::socket::Socket;
use crate::{Endpoint, Error, Settings};

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes a second. A large request gets more time, or a slow link would never complete one.
pub(crate) const UPLOAD_RATE_MIN: u64 = 64 << 10;
const LOSS_POLL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// For this long after a failed dial, requests fail with its error.
const REDIAL_DELAY: Duration = Duration::from_millis(500);
/// nats-server drops every client's API requests once 10,000 are queued.
const REQUESTS_MAX: usize = 256;
/// Batches that are read at once, however many streams share the connection.
const READS_MAX: usize = 8;

/// A connection to one of an endpoint's servers.
pub struct Connection {
    endpoint: Endpoint,
    name: String,
    link: Mutex<Link>,
    requests: Semaphore,
    pub(crate) reads: Semaphore,
    pub(crate) pulls: parking_lot::Mutex<Weak<SharedPulls>>,
    /// A server reports a denied subject outside of the request, which gets no response.
    violations: broadcast::Sender<String>,
}

#[derive(Default)]
struct Link {
    client: Option<Client>,
    failure: Option<(Instant, Error)>,
    /// The URL that is in use, or is tried next.
    url: usize,
}

#[derive(Deserialize)]
struct Envelope {
    error: Option<Failure>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Failure {
    code: u16,
    err_code: u16,
    description: String,
}

impl Connection {
    /// The other cluster shows `name` in its list of clients.
    pub fn new(endpoint: Endpoint, name: String) -> Arc<Self> {
        Arc::new(Self {
            endpoint,
            name,
            link: Mutex::default(),
            requests: Semaphore::new(REQUESTS_MAX),
            reads: Semaphore::new(READS_MAX),
            pulls: parking_lot::Mutex::default(),
            violations: broadcast::Sender::new(REQUESTS_MAX),
        })
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// The `INFO` of the connected server.
    pub async fn server(&self) -> Result<ServerInfo, Error> {
        Ok(self.client().await?.server_info())
    }

    /// Sends one request to `$JS.API.<api>`.
    pub async fn request<T: DeserializeOwned>(&self, api: &str, body: impl Into<Bytes>) -> Result<T, Error> {
        let _in_flight = self.requests.acquire().await;
        let (client, body): (_, Bytes) = (self.client().await?, body.into());
        let timeout = REQUEST_TIMEOUT + Duration::from_secs(body.len() as u64 / UPLOAD_RATE_MIN);
        let request = Request::new().payload(body).timeout(Some(timeout));
        let reply = tokio::select! {
            reply = client.send_request(format!("$JS.API.{api}"), request) => reply.map_err(|error| error.kind()),
            violation = self.until_denied(api) => return Err(Error::Denied(violation)),
            () = until_lost(&client) => Err(RequestErrorKind::Other),
        };
        // Further tokens may be a part of a message.
        let shown = || api.split('.').take(if api.starts_with("STREAM.IMPORT") { 3 } else { 4 }).collect::<Vec<_>>();
        let reply = reply.map_err(|kind| unanswered(&shown().join("."), kind))?;
        let invalid = |why| Error::Invalid(format!("unexpected response to {}: {why}", shown().join(".")));
        match serde_json::from_slice::<Envelope>(&reply.payload).map_err(invalid)?.error {
            Some(Failure { code, err_code, description }) => {
                Err(Error::Api(ApiError { code, err_code, description: description.into() }))
            }
            None => serde_json::from_slice(&reply.payload).map_err(invalid),
        }
    }

    fn until_denied(&self, api: &str) -> impl Future<Output = String> {
        let mut violations = self.violations.subscribe();
        async move {
            loop {
                if let Ok(text) = violations.recv().await
                    && (text.contains(&format!("\"$JS.API.{api}\"")) || text.contains("_INBOX"))
                {
                    return text;
                }
            }
        }
    }

    /// A further connection to the server that is in use.
    pub(crate) fn socket(&self) -> BoxFuture<'_, std::io::Result<Socket>> {
        Box::pin(async move {
            let settings = self.endpoint.settings();
            let url = &settings.urls[self.link.lock().await.url];
            tokio::time::timeout(CONNECT_TIMEOUT, Socket::open(url, settings, &self.name)).await?
        })
    }

    /// Boxed, so that the client library's connection code is compiled here and not in each crate that calls this.
    pub(crate) fn client(&self) -> BoxFuture<'_, Result<Client, Error>> {
        Box::pin(self.connected_client())
    }

    async fn connected_client(&self) -> Result<Client, Error> {
        let mut link = self.link.lock().await;
        if let Some(client) = link.client.as_ref().filter(|client| client.connection_state() == State::Connected) {
            return Ok(client.clone());
        }
        if let Some((_, error)) = link.failure.as_ref().filter(|(at, _)| at.elapsed() < REDIAL_DELAY) {
            return Err(error.clone());
        }
        let urls = &self.endpoint.settings().urls;
        if link.client.take().is_some() {
            link.url = (link.url + 1) % urls.len();
        }
        let mut failures = Vec::new();
        for _ in urls {
            match Box::pin(self.dial(&urls[link.url])).await {
                Ok(client) => return Ok(link.client.insert(client).clone()),
                Err(error) => failures.push(error),
            }
            link.url = (link.url + 1) % urls.len();
        }
        let error = failures.into_iter().min_by_key(Error::is_transient).expect("an endpoint has a URL");
        link.failure = Some((Instant::now(), error.clone()));
        Err(error)
    }

    async fn dial(&self, url: &str) -> Result<Client, Error> {
        let violations = self.violations.clone();
        let options = options(self.endpoint.settings())
            .map_err(|why| Error::Denied(why.to_string()))?
            .name(&self.name)
            .connection_timeout(CONNECT_TIMEOUT)
            .ping_interval(PING_INTERVAL)
            // Addresses that a cluster advertises for its own network can name other servers in this one.
            .ignore_discovered_servers()
            // The library would retry without reporting why it fails, and with the files' old content.
            .max_reconnects(1)
            .event_callback(move |event| {
                if let Event::ServerError(error) = event {
                    let _nobody_waits = violations.send(error.to_string());
                }
                std::future::ready(())
            });
        options.connect(url).await.map_err(|error| {
            use ConnectErrorKind::{Authentication, AuthorizationViolation, Tls};
            let text = format!("cannot connect to {url}: {error}");
            match error.kind() {
                Authentication | AuthorizationViolation | Tls => Error::Denied(text),
                _ => Error::Unavailable(text),
            }
        })
    }
}

fn options(settings: &Settings) -> Result<ConnectOptions, LoadError> {
    let mut options = match settings.login()? {
        Login::Anonymous => ConnectOptions::new(),
        Login::Password { user, password } => ConnectOptions::with_user_and_password(user, password),
        Login::Token(token) => ConnectOptions::with_token(token),
        Login::Nkey(key) => ConnectOptions::with_nkey(key.seed().map_err(LoadError::Seed)?),
        Login::Jwt(jwt, key) => {
            ConnectOptions::with_jwt(jwt, move |nonce| std::future::ready(key.sign(&nonce).map_err(AuthError::new)))
        }
    };
    if settings.requires_tls() {
        options = options.require_tls(true).tls_client_config(settings.tls()?);
    }
    Ok(if settings.tls_first { options.tls_first() } else { options })
}

fn unanswered(api: &str, kind: RequestErrorKind) -> Error {
    match kind {
        RequestErrorKind::TimedOut | RequestErrorKind::NoResponders => Error::Unavailable(format!("{api}: {kind}")),
        RequestErrorKind::Other => Error::Unavailable(format!("{api}: connection lost")),
        _ => Error::Invalid(format!("{api}: {kind}")),
    }
}

/// The library lets a request wait for its timeout even when the connection that carried it is gone.
async fn until_lost(client: &Client) {
    let connects = || client.statistics().connects.load(Ordering::Relaxed);
    let first = connects();
    while client.connection_state() == State::Connected && connects() == first {
        tokio::time::sleep(LOSS_POLL).await;
    }
}
