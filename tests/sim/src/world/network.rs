//! The network between the nodes. It draws the fate of each request and each response from the seed.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use rondo_host::simulated::{BoxFuture, Link, OnProgress};
use rondo_peers::SimulatedSession;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::plan::geography::Geography;
use crate::world::World;
use crate::world::machine::Machine;

/// Longest time that a message takes.
const LATE_MAX: Duration = Duration::from_secs(25);
/// How long after the end of the faults a message may still arrive.
const LATE_AFTER_HEALING: Duration = Duration::from_secs(3);
/// A message of one packet waits only in the queue of the router, which holds this much. The rest of a backlog waits at its senders.
const ROUTER_QUEUE: Duration = Duration::from_secs(3);
const PACKET_BYTES: usize = 1_400;
/// How often a sender learns that a large message is still crossing a slow link.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// What the nodes have sent to each other.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// Requests. Their responses do not count.
    pub(crate) messages: u64,
    /// Those of them that carry operations on data.
    pub(crate) with_operations: u64,
    /// The bodies of requests and responses.
    pub(crate) bytes: u64,
    /// Attempts to connect.
    pub(crate) connections: u64,
}

impl Traffic {
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            messages: self.messages - before.messages,
            with_operations: self.with_operations - before.with_operations,
            bytes: self.bytes - before.bytes,
            connections: self.connections - before.connections,
        }
    }
}

/// A connection between two processes.
#[derive(Clone)]
struct Connection {
    client: Arc<Machine>,
    server: Arc<Machine>,
    session: Weak<SimulatedSession>,
}

/// Takes a response, or `None` if the connection breaks. If it is dropped, the client hears nothing.
type Respond = oneshot::Sender<Option<(u16, Bytes)>>;

/// Connects a process to whichever one listens at the address.
pub(crate) async fn connect(client: Arc<Machine>, address: SocketAddr) -> io::Result<Box<dyn Link>> {
    let (respond, response) = oneshot::channel();
    client.clone().emit(move |world| {
        let from = client.node;
        let to = world.nodes.iter().rposition(|node| node.address == address).expect("the address of a node");
        world.traffic.connections += 1;
        let source = world.nodes[from].address;
        let process = world.nodes[to].process.as_mut().filter(|process| !process.machine.is_closed());
        let connection = process.and_then(|process| {
            process.sessions.retain(|session| Arc::weak_count(session) > 0);
            process.sessions.push(Arc::new(process.peer_port.accept_simulated(source)?));
            let session = Arc::downgrade(process.sessions.last()?);
            Some(Connection { client, server: process.machine.clone(), session })
        });
        if !world.cuts.contains(&(from, to)) {
            let there = world.distance(from, to);
            world.transmit(to, from, there, |_| drop(respond.send(connection)));
        }
    });
    match response.await {
        Ok(Some(connection)) => Ok(Box::new(connection)),
        Ok(None) => Err(io::ErrorKind::ConnectionRefused.into()),
        Err(_) => pending().await,
    }
}

impl Link for Connection {
    fn is_closed(&self) -> bool {
        self.server.is_closed()
    }

    fn post(
        &self,
        route: &'static str,
        body: Bytes,
        on_progress: OnProgress,
    ) -> BoxFuture<'static, Option<(u16, Bytes)>> {
        let ((respond, response), connection, server) = (oneshot::channel(), self.clone(), self.server.clone());
        self.client.emit(move |world| world.send_request(connection, route, body, on_progress, respond));
        Box::pin(async move {
            match response.await {
                Ok(response) => response,
                Err(_) if server.is_closed() => None,
                Err(_) => pending().await,
            }
        })
    }
}

impl World {
    fn send_request(
        &mut self,
        connection: Connection,
        route: &'static str,
        body: Bytes,
        on_progress: OnProgress,
        mut respond: Respond,
    ) {
        let Connection { client, server, session } = connection;
        let Some(session) = session.upgrade() else { return };
        let (from, to) = (client.node, server.node);
        self.trace.note(self.now, from, body.len() as u64);

        // The nonces of a handshake are not drawn from the seed, so its bytes differ in every run.
        let is_seeded = !route.ends_with("hello") && !route.ends_with("proof");
        self.trace.content(is_seeded.then_some(&body));

        self.traffic.messages += 1;
        self.traffic.with_operations += u64::from(route.ends_with("ops"));
        self.traffic.bytes += body.len() as u64;
        if self.is_too_large(from, to, body.len()) {
            return;
        }
        if self.random.chance(self.rates.broken) {
            let broken = std::mem::replace(&mut respond, oneshot::channel().0);
            self.transmit(to, from, Duration::ZERO, |_| drop(broken.send(None)));
            if self.random.chance(500) {
                return;
            }
        }
        let (slow, late) =
            if route.ends_with("ops") { (self.rates.slow_requests, self.rates.late_requests) } else { (0, 0) };
        let extra = self.extra_delay(slow, late) + self.occupy_link(from, to, body.len(), &on_progress);
        // An HTTP server drops its work if it learns that the client has gone.
        let notices = self.random.chance(500);
        let answering = async move {
            let response = tokio::select! {
                biased;
                response = session.answer(route, body) => Some(response),
                () = respond.closed(), if notices => None,
            };
            (response, respond)
        };
        self.transmit(from, to, extra, move |_| {
            server.call(answering, move |world, (response, respond)| {
                world.trace.content(is_seeded.then_some(&response));
                let bytes = response.as_ref().map_or(0, |(_, body)| body.len());
                if world.is_too_large(to, from, bytes) {
                    return;
                }
                let extra = world.occupy_link(to, from, bytes, &on_progress);
                world.transmit(to, from, extra, move |world| {
                    world.traffic.bytes += bytes as u64;
                    drop(respond.send(response));
                });
            });
        });
    }

    fn is_too_large(&self, from: usize, to: usize, bytes: usize) -> bool {
        bytes > PACKET_BYTES && self.narrow_paths.contains(&(from, to))
    }

    fn link(&self, from: usize, to: usize) -> Option<Geography> {
        self.setup.geography.filter(|_| self.nodes[from].site != self.nodes[to].site)
    }

    /// Returns the time until the link between two sites has carried these bytes, and all earlier ones.
    fn occupy_link(&mut self, from: usize, to: usize, bytes: usize, on_progress: &OnProgress) -> Duration {
        let Some(link) = self.link(from, to) else { return Duration::ZERO };
        let now = Instant::now();
        let free_at = self.links.entry((self.nodes[from].site, self.nodes[to].site)).or_insert(now);
        *free_at = now.max(*free_at) + Duration::from_secs(bytes as u64) / link.bytes_per_second;
        let takes = *free_at - now;

        if bytes <= PACKET_BYTES {
            return takes.min(ROUTER_QUEUE);
        }
        self.report_progress(from, to, takes, on_progress.clone());
        takes
    }

    /// Connections share a link, so a large message makes progress all the time, unless the link is cut.
    fn report_progress(&mut self, from: usize, to: usize, time_left: Duration, on_progress: OnProgress) {
        let Some(time_left) = time_left.checked_sub(PROGRESS_INTERVAL) else { return };

        self.after(PROGRESS_INTERVAL, move |world| {
            if !world.cuts.contains(&(from, to)) && !world.cuts.contains(&(to, from)) {
                on_progress();
                world.report_progress(from, to, time_left, on_progress);
            }
        });
    }

    /// Lets other programs fill all links, so that a message that leaves now waits at least this long.
    pub(crate) fn crowd_links(&mut self, wait: Duration) {
        self.links.values_mut().for_each(|free_at| *free_at = (Instant::now() + wait).max(*free_at));
    }

    /// Draws the time that a message spends between two sites.
    fn distance(&mut self, from: usize, to: usize) -> Duration {
        let link = self.link(from, to);
        link.map_or(Duration::ZERO, |link| link.round_trip / 2 + self.random.duration(Duration::ZERO, link.jitter))
    }

    /// Lets a message arrive, unless it is lost. Messages on different connections can overtake each other.
    fn transmit(&mut self, from: usize, to: usize, extra: Duration, arrive: impl FnOnce(&mut Self) + Send + 'static) {
        let stall = self.stalled.filter(|(node, _)| [from, to].contains(node));
        let delay = Duration::from_millis(1 + self.random.below(2))
            + extra
            + self.distance(from, to)
            + stall.map_or(Duration::ZERO, |(_, until)| until.saturating_sub(self.now))
            + self.extra_delay(self.rates.slow, self.rates.late);
        let is_too_late = self.has_faults && self.now + delay > self.setup.heals_at + LATE_AFTER_HEALING;
        if !(is_too_late || self.cuts.contains(&(from, to)) || self.random.chance(self.rates.loss)) {
            self.after(delay, arrive);
        }
    }

    /// Draws whether a message is slow, or arrives long after its deadline, with these chances per thousand.
    fn extra_delay(&mut self, slow: u64, late: u64) -> Duration {
        if self.random.chance(late) {
            return self.random.duration(Duration::from_secs(5), LATE_MAX);
        }
        let most = if self.random.chance(slow) { self.rates.slow_max } else { Duration::ZERO };
        self.random.duration(Duration::ZERO, most)
    }
}
