//! Simulated TCP with delays, partitions, refused dials, connections that break with data in flight, and duplicated writes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::shared::{Instant, Sleep, sleep};

use crate::{Process, random};

/// How often data is retransmitted across a partition.
const RETRANSMIT: Duration = Duration::from_millis(200);

/// Selects the writes that may be duplicated.
type Repeatable = fn(&[u8]) -> bool;

/// The network between the hosts, which are numbered from 0.
#[derive(Clone, Default)]
pub struct Net(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    listeners: BTreeMap<SocketAddr, (usize, mpsc::UnboundedSender<TcpStream>)>,
    /// Directed links that carry nothing.
    cut: BTreeSet<(usize, usize)>,
    /// Directed links on which no connection can be opened. Open ones keep working.
    refused: BTreeSet<(usize, usize)>,
    /// Both directions of each connection, by the link on which it was opened.
    dialed: BTreeMap<(usize, usize), Vec<Weak<Mutex<Pipe>>>>,
    /// The least time that data takes to arrive.
    delay_ms: u64,
    has_delay_spikes: bool,
    lost_per_mille: u64,
    repeatable: Option<Repeatable>,
    lost_count: usize,
    duplicated_count: usize,
}

impl Net {
    /// The host of every task that belongs to no process.
    pub const CLIENTS: usize = 99;

    /// A simulated address. No real socket is ever opened for it.
    pub fn addr(host: usize, port: u16) -> SocketAddr {
        ([127, 0, 1, 1 + host as u8], port).into()
    }

    pub fn listen(&self, host: usize, addr: SocketAddr) -> TcpListener {
        let (sender, backlog) = mpsc::unbounded_channel();
        self.0.lock().listeners.insert(addr, (host, sender));
        TcpListener::Simulated { addr, backlog: backlog.into() }
    }

    /// Refuses the connections that one host opens to another.
    pub fn refuse(&self, from: usize, to: usize) {
        self.0.lock().refused.insert((from, to));
    }

    /// Breaks the open connections that one host has opened to another.
    pub fn reset(&self, from: usize, to: usize) {
        for pipe in self.0.lock().dialed.remove(&(from, to)).into_iter().flatten().filter_map(|pipe| pipe.upgrade()) {
            pipe.lock().push(0, Segment::Reset);
        }
    }

    /// Breaks only the newest of the open connections that one host has opened to another.
    pub fn reset_newest(&self, from: usize, to: usize) {
        let state = self.0.lock();
        for pipe in state.dialed.get(&(from, to)).into_iter().flatten().filter_map(Weak::upgrade).rev().take(2) {
            pipe.lock().push(0, Segment::Reset);
        }
    }

    /// Delays all data by this much in each direction. Zero restores the usual few milliseconds.
    pub fn set_delay_ms(&self, delay_ms: u64) {
        self.0.lock().delay_ms = delay_ms;
    }

    /// Stops traffic in one direction.
    pub fn cut(&self, from: usize, to: usize) {
        self.0.lock().cut.insert((from, to));
    }

    /// Undoes one [`Net::cut`].
    pub fn uncut(&self, from: usize, to: usize) {
        self.0.lock().cut.remove(&(from, to));
    }

    /// Ends every partition and refusal.
    pub fn heal(&self) {
        let mut state = self.0.lock();
        state.cut.clear();
        state.refused.clear();
    }

    /// Whether traffic flows both ways.
    fn connects(&self, a: usize, b: usize) -> bool {
        let cut = &self.0.lock().cut;
        !cut.contains(&(a, b)) && !cut.contains(&(b, a))
    }

    /// Adds delay spikes and loses some writes, each of which breaks its connection. Writes that `repeatable` accepts
    /// sometimes arrive a second time, after later ones.
    pub fn degrade(&self, lost_per_mille: u64, repeatable: Repeatable) {
        let mut state = self.0.lock();
        (state.has_delay_spikes, state.lost_per_mille, state.repeatable) = (true, lost_per_mille, Some(repeatable));
    }

    /// Undoes [`Net::degrade`].
    pub fn restore(&self) {
        let mut state = self.0.lock();
        (state.has_delay_spikes, state.lost_per_mille, state.repeatable) = (false, 0, None);
    }

    pub fn lost_count(&self) -> usize {
        self.0.lock().lost_count
    }

    pub fn duplicated_count(&self) -> usize {
        self.0.lock().duplicated_count
    }

    pub(crate) async fn connect(self, from: usize, addr: SocketAddr) -> io::Result<TcpStream> {
        crate::sleep_ms(random::below(8)).await;
        let (to, backlog) = self.0.lock().listeners.get(&addr).cloned().ok_or(io::ErrorKind::ConnectionRefused)?;
        while !self.connects(from, to) {
            sleep(RETRANSMIT).await;
        }
        if self.0.lock().refused.contains(&(from, to)) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let ((write, far_read), (far_write, read)) = (self.pipe(from, to), self.pipe(to, from));
        self.0.lock().dialed.entry((from, to)).or_default().extend([&write.pipe, &far_write.pipe].map(Arc::downgrade));
        let accepted = TcpStream::Simulated { peer: Self::addr(from, 49152), read: far_read, write: far_write };
        backlog.send(accepted).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(TcpStream::Simulated { peer: addr, read, write })
    }

    fn pipe(&self, from: usize, to: usize) -> (Box<Writer>, Box<Reader>) {
        let pipe = Arc::<Mutex<Pipe>>::default();
        let writer = Writer { net: self.clone(), pipe: Arc::clone(&pipe), duplicate: None };
        let reader = Reader { net: self.clone(), link: (from, to), pipe, timer: Box::pin(sleep(Duration::ZERO)) };
        (Box::new(writer), Box::new(reader))
    }
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    in_flight: VecDeque<(Instant, Segment)>,
    reader: Option<Waker>,
}

impl Pipe {
    fn push(&mut self, delay_ms: u64, segment: Segment) {
        self.in_flight.push_back((Instant::now() + Duration::from_millis(delay_ms), segment));
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

enum Segment {
    Data(Vec<u8>),
    Fin,
    Reset,
}

struct Writer {
    net: Net,
    pipe: Arc<Mutex<Pipe>>,
    duplicate: Option<Vec<u8>>,
}

impl Writer {
    fn send(&self, delay_ms: u64, segment: Segment) {
        self.pipe.lock().push(delay_ms, segment);
    }
}

impl AsyncWrite for Writer {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(self: Pin<&mut Self>, _: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let mut bytes = Vec::new();
        bufs.iter().for_each(|buf| bytes.extend_from_slice(buf));
        let written = bytes.len();
        let mut net = this.net.0.lock();
        let delay_ms = match random::below(400) {
            0 if net.has_delay_spikes => 200 + random::below(800),
            1..20 if net.has_delay_spikes => random::below(100),
            _ => random::below(8).max(net.delay_ms),
        };
        if net.repeatable.is_some_and(|repeatable| repeatable(&bytes))
            && let Some(earlier) = std::mem::replace(&mut this.duplicate, random::one_in(10).then(|| bytes.clone()))
        {
            net.duplicated_count += 1;
            bytes.extend(earlier);
        }
        if random::below(1000) < net.lost_per_mille {
            net.lost_count += 1;
            this.send(delay_ms, Segment::Reset);
        } else if written > 0 {
            this.send(delay_ms, Segment::Data(bytes));
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send(1, Segment::Fin);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if Process::current().is_some_and(|process| process.is_unplugged()) {
            // The peer finds out when the host is back and resets the connection.
            self.send(random::below(8000), Segment::Reset);
        } else {
            self.send(1, Segment::Fin);
        }
    }
}

struct Reader {
    net: Net,
    link: (usize, usize),
    pipe: Arc<Mutex<Pipe>>,
    timer: Pin<Box<Sleep>>,
}

impl AsyncRead for Reader {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let mut pipe = this.pipe.lock();
        let Some((due, segment)) = pipe.in_flight.front_mut() else {
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let now = Instant::now();
        if *due <= now && this.net.0.lock().cut.contains(&this.link) {
            *due = now + RETRANSMIT;
        }
        if *due > now {
            this.timer.as_mut().reset(*due);
            ready!(this.timer.as_mut().poll(cx));
        }
        match segment {
            Segment::Fin => {}
            Segment::Reset => return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            Segment::Data(bytes) => {
                buf.put_slice(bytes.drain(..bytes.len().min(buf.remaining())).as_slice());
                if bytes.is_empty() {
                    pipe.in_flight.pop_front();
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}
