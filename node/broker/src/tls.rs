//! TLS for clients. It runs on separate threads, which pass plaintext to the sessions through in-memory pipes.
//!
//! ```text
//!  client ──TLS──▶ socket ── carry, on the TLS thread ── pipe ──▶ session, on the data thread
//! ```
//!
//! Sessions without TLS therefore pay nothing for it, and handshakes delay no stream.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use headwater_credentials::tls_files;
use headwater_protocol::encode;
use headwater_protocol::wire_error::WireError;
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, copy_bidirectional_with_sizes};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use headwater_host::watched_files::Unusable;

use crate::observed::{Observed, OnBlocked};

/// How long a closing client has to read the session's remaining output.
const CLOSING_MAX: Duration = Duration::from_secs(2);
/// The size of each direction of the pipe, and of each of the two copy buffers. A client holds all four for as long as
/// it is connected.
const PIPE_BYTES: usize = 16 << 10;
/// First byte of a TLS handshake; no operation of NATS starts with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// Whether INFO or the TLS handshake comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Handshake {
    /// INFO is sent in the clear, and tells the client to begin.
    #[default]
    AfterInfo,
    /// Nothing is sent in the clear.
    First,
    /// As `First` for clients that begin within this time, and as `AfterInfo` for the others.
    FirstWithin(Duration),
}

/// A client's verified certificate in DER, set before its session gets a byte.
pub(super) type PeerCertificate = Arc<OnceLock<Vec<u8>>>;

/// The certificate that the node presents to clients, and whether it requires one from them.
#[derive(derive_more::Debug)]
// Prints no field, because the configuration holds a private key.
#[debug("ClientTls {{ .. }}")]
pub struct ClientTls {
    config: Arc<ServerConfig>,
    pub asks_for_certificates: bool,
}

impl ClientTls {
    /// Builds the configuration from PEM texts: the certificate chain, the private key and, if client certificates are
    /// required, their CAs.
    ///
    /// # Errors
    /// The file that cannot be used, and why.
    pub fn parse(texts: &[String]) -> Result<ClientTls, Unusable> {
        Self::parse_with(texts, false)
    }

    /// As [`Self::parse`], but TLS 1.2 is refused if `needs_tls13`.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn parse_with(texts: &[String], needs_tls13: bool) -> Result<ClientTls, Unusable> {
        let newest = [&rustls::version::TLS13];
        let versions = if needs_tls13 { &newest } else { rustls::DEFAULT_VERSIONS };
        let config = tls_files::server_config_for(texts, versions).map_err(|(file, why)| Unusable { file, why })?;
        Ok(ClientTls { config: Arc::new(config), asks_for_certificates: texts.len() > 2 })
    }

    /// An acceptor for TLS handshakes with this configuration.
    pub fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(Arc::clone(&self.config))
    }
}

/// The thread that runs TLS for the clients of one data thread. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct TlsThread {
    runtime: Handle,
    _ends_with_this: oneshot::Sender<()>,
}

/// A client behind TLS. Dropping it cuts the client off.
#[derive(Debug)]
pub(super) struct Tunnel {
    carrying: JoinHandle<()>,
    certificate: PeerCertificate,
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.carrying.abort();
    }
}

impl Tunnel {
    pub(super) fn certificate(&self) -> PeerCertificate {
        Arc::clone(&self.certificate)
    }

    /// Waits up to [`CLOSING_MAX`] for the session's remaining output to reach the client.
    pub(super) async fn close(mut self) {
        // The task only fails by a panic, which its runtime has reported.
        let _ = timeout(CLOSING_MAX, &mut self.carrying).await;
    }
}

impl TlsThread {
    pub(super) fn start() -> io::Result<TlsThread> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = Handle::from(runtime.handle().clone());
        let (alive, ended) = oneshot::channel();
        std::thread::Builder::new().name("client-tls".to_owned()).spawn(move || {
            // The channel closes when the `TlsThread` is dropped, which ends the thread.
            let _gone: Result<(), _> = runtime.block_on(ended);
        })?;
        Ok(TlsThread { runtime: handle, _ends_with_this: alive })
    }

    /// For other work on clients' bytes that must not delay streams.
    pub(super) fn runtime(&self) -> Handle {
        self.runtime.clone()
    }

    /// Takes over a client's socket; the session gets the other end of a pipe.
    pub(super) fn carry(
        &self,
        stream: TcpStream,
        tls: &ClientTls,
        handshake: Handshake,
        deadline: Duration,
        on_blocked: Option<OnBlocked>,
    ) -> io::Result<(DuplexStream, Tunnel)> {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let remote = stream.peer_addr()?;
        // Deregisters the socket from this runtime, so that the TLS thread can register it.
        let stream = stream.into_std()?;
        let acceptor = tls.acceptor();
        let certificate = PeerCertificate::default();
        let seen = Arc::clone(&certificate);
        let carrying = self.runtime.spawn(async move {
            if let Err(error) = carry(stream, far, acceptor, handshake, deadline, seen, on_blocked).await {
                match error.kind() {
                    // Normal for a client that disconnects, and for a port probe.
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                        tracing::debug!(%remote, %error, "client gone");
                    }
                    _ => tracing::info!(%remote, %error, "client closed: no TLS connection"),
                }
            }
        });
        Ok((near, Tunnel { carrying, certificate }))
    }
}

async fn carry(
    stream: std::net::TcpStream,
    mut plain: DuplexStream,
    acceptor: TlsAcceptor,
    handshake: Handshake,
    deadline: Duration,
    certificate: PeerCertificate,
    on_blocked: Option<OnBlocked>,
) -> io::Result<()> {
    let mut stream = TcpStream::from_std(stream)?;
    let is_first = match handshake {
        Handshake::AfterInfo => false,
        Handshake::First => true,
        Handshake::FirstWithin(delay) => timeout(delay, stream.peek(&mut [0])).await.is_ok(),
    };
    if !is_first {
        let mut info = Vec::new();
        while !info.ends_with(b"\n") {
            if plain.read_buf(&mut info).await? == 0 {
                return Ok(());
            }
        }
        stream.write_all(&info).await?;
    }
    let slow = |_| io::Error::new(io::ErrorKind::TimedOut, "the handshake took too long");
    let mut first = [0];
    match timeout(deadline, stream.peek(&mut first)).await.map_err(slow)?? {
        0 => return Ok(()),
        _ if first[0] != TLS_HANDSHAKE => return refuse(stream).await,
        _ => {}
    }
    let mut tls = timeout(deadline, acceptor.accept(Observed::new(stream, on_blocked))).await.map_err(slow)??;
    if let Some([leaf, ..]) = tls.get_ref().1.peer_certificates() {
        certificate.get_or_init(|| leaf.to_vec());
    }
    copy_bidirectional_with_sizes(&mut tls, &mut plain, PIPE_BYTES, PIPE_BYTES).await?;
    Ok(())
}

async fn refuse(mut stream: TcpStream) -> io::Result<()> {
    let mut line = Vec::new();
    encode::err(&mut line, &WireError::TlsRequired);
    stream.write_all(&line).await?;
    stream.shutdown().await?;
    // Closing a socket with unread input resets the connection, and the client might never see the error.
    let _ = timeout(CLOSING_MAX, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
    Err(io::Error::new(io::ErrorKind::InvalidData, "the client did not start a TLS handshake"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use headwater_credentials::tls_files::certificates;
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{PrivateKeyDer, ServerName};
    use rustls::{ClientConfig, RootCertStore};
    use tokio_rustls::TlsConnector;
    use tokio_rustls::client::TlsStream;

    use super::*;
    use crate::ServerInfo;
    use crate::client::tests::{Client, Server, serve};
    use headwater_host::watched_files::{Watched, WatchedFile};

    /// A certificate authority.
    struct Authority(CertifiedIssuer<'static, KeyPair>);

    /// A certificate and its key, in PEM form.
    struct Signed {
        certificate: String,
        key: String,
    }

    impl Authority {
        fn new() -> Authority {
            let mut params = CertificateParams::new(vec![]).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
        }

        fn sign(&self, name: &str) -> Signed {
            let key = KeyPair::generate().unwrap();
            let certificate = CertificateParams::new(vec![name.to_owned()]).unwrap().signed_by(&key, &self.0).unwrap();
            Signed { certificate: certificate.pem(), key: key.serialize_pem() }
        }

        /// A client that trusts this authority.
        fn client(&self, own: Option<&Signed>) -> TlsConnector {
            self.client_of(rustls::DEFAULT_VERSIONS, own)
        }

        fn client_of(
            &self,
            versions: &[&'static rustls::SupportedProtocolVersion],
            own: Option<&Signed>,
        ) -> TlsConnector {
            let mut roots = RootCertStore::empty();
            roots.add(self.0.as_ref().der().clone()).unwrap();
            #[expect(deprecated, reason = "ring, as everywhere: see Cargo.toml")]
            let provider = Arc::new(rustls::crypto::ring::default_provider());
            let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions).unwrap();
            let builder = builder.with_root_certificates(roots);
            let config = match own {
                None => builder.with_no_client_auth(),
                Some(Signed { certificate, key }) => {
                    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
                    builder.with_client_auth_cert(certificates(certificate).unwrap(), key).unwrap()
                }
            };
            TlsConnector::from(Arc::new(config))
        }
    }

    #[expect(clippy::disallowed_methods, reason = "settings, not a store")]
    fn write(dir: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            std::fs::write(dir.join(name), text).unwrap();
        }
    }

    fn server(dir: &Path, files: &[(&'static str, &str)]) -> (Server, Watched<ClientTls>) {
        write(dir, files);
        let watched = files.iter().map(|(name, _)| WatchedFile { flag: name, path: dir.join(name) }).collect();
        let tls = Watched::open(watched, ClientTls::parse).unwrap();
        (serve(ServerInfo { tls: Some(tls.clone()), ..ServerInfo::new("SID", "one") }), tls)
    }

    async fn connect(server: &Server, connector: &TlsConnector) -> io::Result<Client<TlsStream<TcpStream>>> {
        let (client, info) = Client::raw(server).await;
        assert!(info.contains(r#""tls_required":true"#), "{info}");
        let stream = connector.connect(ServerName::try_from("node").unwrap(), client.into_stream()).await?;
        let mut client = Client::over(stream);
        client.send("CONNECT {\"verbose\":false}\r\nPING\r\n").await;
        // With TLS 1.3, a client learns of a rejected certificate only at its first read.
        let mut pong = [0; 6];
        client.stream().read_exact(&mut pong).await?;
        assert_eq!(&pong, b"PONG\r\n");
        Ok(client)
    }

    #[tokio::test]
    async fn clients_upgrade_after_info_and_large_messages_pass() {
        let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
        let Signed { certificate, key } = authority.sign("node");
        let (server, _) = server(dir.path(), &[("cert", &certificate), ("key", &key)]);
        let mut client = connect(&server, &authority.client(None)).await.unwrap();
        let body = "b".repeat(1 << 20);
        client.send("SUB a 1\r\n").await;
        for _ in 0..5 {
            client.send(&format!("PUB a {}\r\n{body}\r\n", body.len())).await;
            client.expect(&format!("MSG a 1 {}\r\n{body}\r\n", body.len())).await;
        }
        // Pending output still reaches the client when the node stops.
        let last = crate::Inbound { subject: b"a", reply: None, headers: b"", payload: b"bye" };
        assert!(server.broker.global.publish(&last));
        server.broker.close_clients();
        client.expect_end("MSG a 1 3\r\nbye\r\n").await;
        // A client without TLS fails, and so does one that does not trust the node's certificate.
        let (mut plain, _) = Client::raw(&server).await;
        plain.send("CONNECT {}\r\nPING\r\n").await;
        plain.expect_end("-ERR 'Secure Connection - TLS Required'\r\n").await;
        assert!(connect(&server, &Authority::new().client(None)).await.is_err());
        crate::test_support::until("all gone", || server.broker.stats().connections == 0).await;
    }

    #[tokio::test]
    async fn output_is_held_up_by_the_node_unless_the_socket_is_full() {
        let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
        let Signed { certificate, key } = authority.sign("node");
        let (server, _) = server(dir.path(), &[("cert", &certificate), ("key", &key)]);
        let mut client = connect(&server, &authority.client(None)).await.unwrap();
        client.send("SUB a 1\r\n").await;
        client.expect_nothing().await;
        let (conn, payload) = (server.broker.inner.all_conns().remove(0), vec![0; 1 << 20]);
        assert!(conn.out.is_held_up());
        for _ in 0..16 {
            server.broker.global.publish(&crate::Inbound {
                subject: b"a",
                reply: None,
                headers: b"",
                payload: &payload,
            });
        }
        crate::test_support::until("a full socket", || !conn.out.is_held_up()).await;
        let mut all = vec![0; 16 * ("MSG a 1 1048576\r\n\r\n".len() + payload.len())];
        client.stream().read_exact(&mut all).await.unwrap();
        crate::test_support::until("an empty socket", || conn.out.is_held_up()).await;
    }

    #[tokio::test]
    async fn only_clients_with_a_certificate_of_the_authority_are_served() {
        let (dir, authority, clients) = (tempfile::tempdir().unwrap(), Authority::new(), Authority::new());
        let Signed { certificate, key } = authority.sign("node");
        let files = [("cert", certificate.as_str()), ("key", &key), ("ca", &clients.0.pem())];
        let (server, _) = server(dir.path(), &files);
        let (known, unknown) = (clients.sign("client"), authority.sign("client"));
        connect(&server, &authority.client(Some(&known))).await.unwrap();
        assert!(connect(&server, &authority.client(Some(&unknown))).await.is_err());
        assert!(connect(&server, &authority.client(None)).await.is_err());
        assert!(Client::raw(&server).await.1.contains(r#""tls_verify":true"#));
    }

    /// rustls does not verify the certificate of a resumed session, which may have expired since.
    #[tokio::test]
    async fn a_client_certificate_is_verified_at_every_connection() {
        let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
        let (Signed { certificate, key }, own) = (authority.sign("node"), authority.sign("client"));
        let (server, _) = server(dir.path(), &[("cert", &certificate), ("key", &key), ("ca", &authority.0.pem())]);
        for version in rustls::ALL_VERSIONS {
            let connector = authority.client_of(&[version], Some(&own));
            for _ in 0..2 {
                let mut client = connect(&server, &connector).await.unwrap();
                assert_eq!(client.stream().get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
            }
        }
    }

    #[tokio::test]
    async fn a_new_certificate_is_shown_to_new_clients() {
        let (dir, old, new) = (tempfile::tempdir().unwrap(), Authority::new(), Authority::new());
        let Signed { certificate, key } = old.sign("node");
        let (server, tls) = server(dir.path(), &[("cert", &certificate), ("key", &key)]);
        let following = tokio::spawn(tls.clone().follow());
        let mut before = connect(&server, &old.client(None)).await.unwrap();
        let Signed { certificate, key } = new.sign("node");
        let mut changes = tls.subscribe();
        write(dir.path(), &[("cert", &certificate), ("key", &key)]);
        changes.changed().await.unwrap();
        connect(&server, &new.client(None)).await.unwrap();
        assert!(connect(&server, &old.client(None)).await.is_err());
        before.expect_nothing().await;
        following.abort();
    }

    #[test]
    fn an_error_names_the_file_that_is_unusable() {
        let authority = Authority::new();
        let (one, two) = (authority.sign("one"), authority.sign("two"));
        let (cert, key, other) = (one.certificate.as_str(), one.key.as_str(), two.key.as_str());
        for (texts, file, why) in [
            (vec!["", key], 0, "holds no certificate in PEM form"),
            (vec![key, key], 0, "holds no certificate in PEM form"),
            (vec![cert, ""], 1, "holds no private key that can be read: there is none in PEM form"),
            (vec![cert, &key[..90]], 1, "holds no private key that can be read: its END line is missing"),
            (vec![cert, other], 1, "does not go with the certificate: "),
            (vec![cert, key, ""], 2, "holds no certificate in PEM form"),
        ] {
            let texts: Vec<String> = texts.into_iter().map(str::to_owned).collect();
            let unusable = ClientTls::parse(&texts).unwrap_err();
            assert!(unusable.file == file && unusable.why.starts_with(why), "{unusable:?} instead of {why}");
        }
    }
}
