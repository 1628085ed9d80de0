//! Mutual TLS between nodes, beneath the [handshake](super::hello).
//!
//! Nodes are dialed at addresses that change, so a certificate does not name one node. It must be signed by a trusted
//! CA and carry the name that all nodes of the cluster share, which distinguishes it from a client certificate of the
//! same CA.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use headwater_credentials::tls_files;
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::hello::{self, HandshakeError, Refusal};
use super::link_threads::{MovableTcp, Mover};

/// First byte of a TLS handshake. The plain handshake starts with `H`.
const TLS_HANDSHAKE: u8 = 0x16;
/// rustls alone would make a system call for every 4 KiB read and every 64 KiB written.
const BUFFER_BYTES: usize = 256 << 10;

const CALLER_IS_PLAIN: &str =
    "the dialed node requires TLS between nodes, and the dialing one has no --cluster-tls-cert-file";

/// A connection's two directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl dyn Duplex {
    /// Writes and flushes the last bytes before the connection is dropped.
    pub async fn write_last(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).await?;
        self.flush().await
    }
}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Duplex for T {}

/// A connection to a peer. The last bytes written are sent only by a flush or a read.
pub type Socket = Box<dyn Duplex>;

/// This node's certificate, and the CAs that it trusts.
#[derive(derive_more::Debug)]
// Prints no fields, because they hold a private key.
#[debug("PeerCertificates {{ .. }}")]
pub struct PeerCertificates {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    /// The DER of its own certificate.
    own: rustls::pki_types::CertificateDer<'static>,
}

impl PeerCertificates {
    /// From the texts of the certificate chain, its private key and the CA bundle.
    ///
    /// # Errors
    /// The index of the text that cannot be used, and why.
    pub fn parse(texts: &[String]) -> Result<Self, (usize, String)> {
        let (server, client, own) = tls_files::peer_configs(texts)?;
        Ok(Self { acceptor: Arc::new(server).into(), connector: Arc::new(client).into(), own })
    }

    /// Whether this node's certificate has the name that its peers look for.
    pub fn has_name(&self, name: &ServerName<'_>) -> bool {
        has_name(&self.own, name)
    }
}

fn has_name(certificate: &rustls::pki_types::CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(certificate)
        .is_ok_and(|parsed| rustls::client::verify_server_name(&parsed, name).is_ok())
}

/// How one connection is secured.
#[derive(Debug)]
pub struct PeerTls {
    pub certificates: Arc<PeerCertificates>,
    /// The name in every node's certificate.
    pub name: ServerName<'static>,
    /// Whether peers without TLS are accepted too, so that a running cluster can turn TLS on or off.
    pub is_optional: bool,
}

/// Dials with `connect`, and secures the connection. A node that rejects this one's certificate is never dialed in the
/// clear instead.
pub(super) async fn dial<F: Future<Output = io::Result<TcpStream>>>(
    tls: Option<PeerTls>,
    timeout: std::time::Duration,
    mover: &Mover,
    connect: impl Fn() -> F,
) -> Result<Socket, HandshakeError> {
    let stream = MovableTcp::new(connect().await?, mover);
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    let handshake = tls.certificates.connector.connect(tls.name, BufReader::with_capacity(BUFFER_BYTES, stream));
    match tokio::time::timeout(timeout, handshake).await.map_err(|_| HandshakeError::TooSlow)? {
        Ok(stream) => Ok(Encrypted::boxed(stream.into())),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(failed(&error)),
        Err(_) if tls.is_optional => {
            let stream = connect().await?;
            tracing::warn!(addr = ?stream.peer_addr().ok(), "a peer did not answer TLS, so it is dialed in the clear");
            Ok(Box::new(MovableTcp::new(stream, mover)))
        }
        Err(_) => Err(HandshakeError::TlsUnanswered),
    }
}

/// Secures a connection that a peer has opened.
pub(super) async fn accept(tls: Option<PeerTls>, stream: MovableTcp) -> Result<Socket, HandshakeError> {
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    let mut stream = BufReader::with_capacity(BUFFER_BYTES, stream);
    if stream.fill_buf().await?.first() != Some(&TLS_HANDSHAKE) {
        if tls.is_optional {
            return Ok(Box::new(stream));
        }
        // Read a hello first, so that only a real node gets the reason and causes a log line.
        hello::read_part(&mut stream).await?;
        let refusal = Refusal::from(CALLER_IS_PLAIN.to_owned());
        hello::refuse(&mut stream, &refusal).await?;
        return Err(HandshakeError::RefusedHere(refusal));
    }
    let stream = tls.certificates.acceptor.accept(stream).await.map_err(|error| failed(&error))?;
    let is_node = matches!(stream.get_ref().1.peer_certificates(), Some([own, ..]) if has_name(own, &tls.name));
    let mut socket = Encrypted::boxed(stream.into());
    if !is_node {
        hello::read_part(&mut socket).await?;
        let refusal = Refusal::from(format!("the dialing node's certificate lacks the name {}", tls.name.to_str()));
        hello::refuse(&mut socket, &refusal).await?;
        return Err(HandshakeError::RefusedHere(refusal));
    }
    Ok(socket)
}

fn failed(error: &io::Error) -> HandshakeError {
    HandshakeError::RefusedHere(format!("the TLS handshake failed: {error}").into())
}

/// Makes a TLS stream behave as the code above it expects of TCP.
struct Encrypted {
    stream: TlsStream<BufReader<MovableTcp>>,
    /// A socket wakes only one task when it can be written again. So a reader must not flush while a writer waits.
    is_writer_waiting: bool,
}

impl Encrypted {
    fn boxed(mut stream: TlsStream<BufReader<MovableTcp>>) -> Socket {
        match &mut stream {
            TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES)),
            TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES)),
        }
        Box::new(Self { stream, is_writer_waiting: false })
    }

    fn as_writer<T>(&mut self, poll: impl FnOnce(Pin<&mut dyn Duplex>) -> Poll<T>) -> Poll<T> {
        let polled = poll(Pin::new(&mut self.stream));
        self.is_writer_waiting = polled.is_pending();
        polled
    }
}

impl AsyncRead for Encrypted {
    /// Returns all that has arrived, not one record, because the frames of one read are handled as one batch.
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // The peer may be waiting for the end of a request.
        if !self.is_writer_waiting
            && self.stream.get_ref().1.wants_write()
            && let Poll::Ready(Err(error)) = Pin::new(&mut self.stream).poll_flush(cx)
        {
            return Poll::Ready(Err(error));
        }
        let start = buf.filled().len();
        loop {
            let before = buf.filled().len();
            let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
            if before > start && !matches!(polled, Poll::Ready(Ok(()))) {
                // An error is reported again by the next read.
                return Poll::Ready(Ok(()));
            }
            match ready!(polled) {
                Ok(()) if buf.filled().len() > before && buf.remaining() > 0 => {}
                // Everything on a connection has a length, so truncation is detected without `close_notify`.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Poll::Ready(Ok(())),
                ended => return Poll::Ready(ended),
            }
        }
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.as_writer(|stream| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.as_writer(|stream| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.as_writer(|stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.as_writer(|stream| stream.poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};
    use std::time::{Duration, Instant};

    use futures::FutureExt as _;
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
    use tokio::io::AsyncReadExt as _;

    use super::*;

    async fn pair() -> (Socket, Socket) {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let own = CertificateParams::new(["node".to_owned()]).unwrap().signed_by(&key, &authority).unwrap();
        let certificates =
            Arc::new(PeerCertificates::parse(&[own.pem(), key.serialize_pem(), authority.pem()]).unwrap());
        let name = ServerName::try_from("node").unwrap();
        let tls = || Some(PeerTls { certificates: Arc::clone(&certificates), name: name.clone(), is_optional: false });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (addr, mover) = (listener.local_addr().unwrap(), Mover::default());
        let accepted = async { accept(tls(), MovableTcp::new(listener.accept().await.unwrap().0, &mover)).await };
        let dialed = dial(tls(), Duration::from_secs(30), &mover, || TcpStream::connect(addr));
        let (dialed, accepted) = futures::join!(dialed, accepted);
        (dialed.unwrap(), accepted.unwrap())
    }

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn a_waiting_writer_is_woken_although_another_task_has_read_meanwhile() {
        let (mut near, mut far) = pair().await;
        let woken = Arc::new(Woken::default());
        let (writer, mut bytes) = (Waker::from(Arc::clone(&woken)), vec![0; 1 << 20]);
        loop {
            while Pin::new(&mut near).poll_write(&mut Context::from_waker(&writer), &bytes).is_ready() {}
            tokio::time::sleep(Duration::from_millis(50)).await;
            if !woken.0.swap(false, Ordering::Relaxed) {
                break;
            }
        }
        assert!(near.read(&mut bytes).now_or_never().is_none());
        let began = Instant::now();
        while !woken.0.load(Ordering::Relaxed) {
            assert!(began.elapsed() < Duration::from_secs(30), "the writer sleeps on");
            let _ = tokio::time::timeout(Duration::from_millis(50), far.read(&mut bytes)).await;
        }
    }
}
