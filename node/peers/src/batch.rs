//! The wire format of a batch of replica operations, and of the response to it.
//!
//! The sender builds a [`Batch`], *seals* it just before it is sent, and reads the response with [`decode_replies`].
//! The receiver uses [`decode_request`] and [`encode_replies`]. `wire` is always the format version that the
//! connection's handshake agreed on. Numbers are little-endian, and sizes are in bytes:
//!
//! ```text
//! batch      version (1), epoch (8), disk report, idle time in µs (4), count (4), a frame for each operation
//! frame      time left in ms (4), length (4), planned epoch (8), optional trace, operation
//! response   version (1), disk report, count (4), a result for each operation
//! result     status (1), length (4), reply
//! ```
//!
//! - The *epoch* is the version of the sender's topology. The *planned epoch* is that of the topology from which the
//!   sender chose the operation's replicas, which may be older.
//! - The *disk report* says up to which write the sender's disk is durable, and what the sender remembers of the
//!   receiver's disk, so that a node can notice that it has lost writes.
//! - The *idle time* lets the receiver work out the time in transit (see `Batch::seal`).
//! - The top bit of a count is the flag `STUCK`, and that of a frame's length is `TRACED`.
//!
//! An operation is encoded when it is queued, directly into the buffer that will be sent. So a value is copied once,
//! the batch is one contiguous write, and each operation allocates only its callback. Sealing fills in the fields that
//! depend on the time of sending: the header, and each operation's time left.
//!
//! Three types have similar names. A `ReplicaReply` is what a replica has answered to one operation. An `OpResult` is
//! that reply or an error. A `Reply` is the sender's callback, which gets the `OpResult`.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use rondo_coordinator::message::Refusal;
use rondo_coordinator::{ReplicaError, ReplicaReply, ReplicaRequest, Trace};
use rondo_ring::{ClusterVersion, Epoch};
use rondo_storage::store::DiskReport;
use tokio::time::Instant;

use super::options::BATCH_OPS_MAX;
use super::reply::Reply;

/// The header of a batch: version, epoch, `DiskReport`, time since the last response, count.
const HEAD_BYTES: usize = 1 + 8 + DiskReport::BYTES + 4 + 4;
/// The header of a frame: time left, length, planned epoch.
const FRAME_HEAD_BYTES: usize = 4 + 4 + 8;
/// Where the length begins in a frame.
const FRAME_LENGTH_AT: usize = 4;
/// Where the planned epoch begins in a frame.
const FRAME_EPOCH_AT: usize = 8;
/// Flag in a frame's length field: a trace precedes the operation. An operation is far shorter than this value.
const TRACED: u32 = 1 << 31;
/// Flag in the count of a batch or a response: the sender's disk completes no write in time. It exists from the wire
/// version `STUCK_DISKS` on. Wire versions have the numbers of cluster versions.
const STUCK: u32 = 1 << 31;

/// An operation that is queued or in flight.
pub(super) struct Op {
    /// Offset of its frame in the batch.
    at: usize,
    pub(super) deadline: Instant,
    /// The callback for the result. `None` once it has been called. That can happen before the batch is sent, if the
    /// operation times out in the queue.
    pub(super) reply: Option<Reply>,
}

/// The sender's state, which every batch carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SenderState {
    /// Epoch of the layout in force at the sender.
    pub(super) epoch: Epoch,
    pub(super) disk: DiskState,
}

/// What every batch and every response says about its sender's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DiskState {
    pub(super) report: DiskReport,
    /// Whether the sender has found that its disk completes no write in time.
    pub(super) is_stuck: bool,
}

impl DiskState {
    /// The count field of a header, with the `STUCK` flag if the receiver understands it.
    fn count_with_flag(&self, wire: u8, count: usize) -> u32 {
        let has_flag = self.is_stuck && wire >= ClusterVersion::STUCK_DISKS.0;
        if has_flag { count as u32 | STUCK } else { count as u32 }
    }
}

/// Operations that will be sent as one request.
pub(super) struct Batch {
    /// When its first operation was queued.
    since: Instant,
    /// Room for the header, followed by the frames.
    bytes: Vec<u8>,
    pub(super) ops: Vec<Op>,
}

impl Batch {
    /// An empty batch with room for `capacity` bytes of frames.
    pub(super) fn new(capacity: usize) -> Self {
        let mut bytes = Vec::with_capacity(HEAD_BYTES + capacity);
        bytes.resize(HEAD_BYTES, 0);
        Self { since: Instant::now(), bytes, ops: Vec::new() }
    }

    /// Appends an operation. Returns the length of its frame.
    pub(super) fn push(
        &mut self,
        request: &ReplicaRequest,
        planned: Epoch,
        trace: Option<&Trace>,
        deadline: Instant,
        reply: Reply,
    ) -> usize {
        let at = self.bytes.len();
        self.bytes.resize(at + FRAME_HEAD_BYTES, 0);

        if let Some(trace) = trace {
            trace.encode_into(&mut self.bytes);
        }
        request.encode_into(&mut self.bytes);

        // The time left stays zero until the batch is sealed.
        let frame = &mut self.bytes[at..];
        let len = (frame.len() - FRAME_HEAD_BYTES) as u32;
        let traced = if trace.is_some() { TRACED } else { 0 };
        frame[FRAME_LENGTH_AT..FRAME_EPOCH_AT].copy_from_slice(&(len | traced).to_le_bytes());

        // Each frame has its own epoch, because the topology can change while the operation waits in the queue.
        frame[FRAME_EPOCH_AT..FRAME_HEAD_BYTES].copy_from_slice(&planned.0.to_le_bytes());

        self.ops.push(Op { at, deadline, reply: Some(reply) });
        self.bytes.len() - at
    }

    /// The size of the batch without its header.
    pub(super) fn frames_bytes(&self) -> usize {
        self.bytes.len() - HEAD_BYTES
    }

    /// Removes the newest operation. Returns it with its frame.
    pub(super) fn pop(&mut self) -> Option<(Vec<u8>, Op)> {
        let mut op = self.ops.pop()?;
        let frame = self.bytes.split_off(op.at);
        op.at = 0;
        Some((frame, op))
    }

    /// Appends an operation that `pop` returned.
    pub(super) fn append(&mut self, frame: &[u8], op: Op) {
        let at = self.bytes.len();
        self.bytes.extend_from_slice(frame);
        self.ops.push(Op { at, ..op });
    }

    /// Prepares the batch to be sent at `now`. `last_response_at` is when the last response on the connection was read.
    ///
    /// The *idle time* between the two spares the receiver a comparison of clocks. If it sent that response 50 ms ago,
    /// and the idle time is 48 ms, then the batch was in transit for at most 2 ms.
    ///
    /// Removes the operations that have expired or already have a result. Returns the encoded batch, and the reply
    /// callbacks of the expired operations, which the caller must fail.
    pub(super) fn seal(
        mut self,
        wire: u8,
        sender: SenderState,
        last_response_at: Instant,
        now: Instant,
    ) -> (EncodedBatch, Vec<Reply>) {
        let late = self.drop_late(now);

        for op in &self.ops {
            let remaining_ms = u32::try_from((op.deadline - now).as_millis()).unwrap_or(u32::MAX);
            self.bytes[op.at..op.at + FRAME_LENGTH_AT].copy_from_slice(&remaining_ms.to_le_bytes());
        }

        let idle_us = u32::try_from((now - last_response_at).as_micros()).unwrap_or(u32::MAX);
        let mut head = &mut self.bytes[..HEAD_BYTES];
        head.put_u8(wire);
        head.put_u64_le(sender.epoch.0);
        head.put_slice(&sender.disk.report.encode());
        head.put_u32_le(idle_us);
        head.put_u32_le(sender.disk.count_with_flag(wire, self.ops.len()));

        (EncodedBatch { since: self.since, bytes: self.bytes.into(), ops: self.ops }, late)
    }

    /// Removes the operations that have expired or already have a result. Usually there are none. Returns those of
    /// their callbacks that have not been called.
    fn drop_late(&mut self, now: Instant) -> Vec<Reply> {
        if self.ops.iter().all(|op| op.reply.is_some() && op.deadline > now) {
            return Vec::new();
        }

        let mut late = Vec::new();
        let mut kept = Self { since: self.since, ..Self::new(self.bytes.len()) };

        // Each frame ends where the next one begins.
        let ends: Vec<usize> = self.ops.iter().skip(1).map(|op| op.at).chain([self.bytes.len()]).collect();
        for (op, end) in std::mem::take(&mut self.ops).into_iter().zip(ends) {
            if op.deadline > now && op.reply.is_some() {
                kept.append(&self.bytes[op.at..end], op);
            } else {
                late.extend(op.reply);
            }
        }

        *self = kept;
        late
    }
}

/// An encoded batch, ready to be sent.
pub(super) struct EncodedBatch {
    pub(super) since: Instant,
    pub(super) bytes: Bytes,
    pub(super) ops: Vec<Op>,
}

impl EncodedBatch {
    /// Makes a batch that was not sent ready to be queued again.
    pub(super) fn unseal(self) -> Batch {
        Batch { since: self.since, bytes: self.bytes.into(), ops: self.ops }
    }
}

/// The bytes are not a valid batch. None of its operations was begun.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("not a valid batch: {0}")]
pub(super) struct BatchError(&'static str);

const TRUNCATED: BatchError = BatchError("truncated");

/// A received operation. `request` is `None` if the frame is complete but its content is not understood.
pub(super) struct Received {
    /// The time that was left until its deadline when the batch was sent.
    pub(super) remaining: Duration,
    /// The epoch that the operation was planned with.
    pub(super) planned: Epoch,
    pub(super) trace: Option<Arc<Trace>>,
    pub(super) request: Option<ReplicaRequest>,
}

/// A received batch.
pub(super) struct Request {
    pub(super) sender: SenderState,
    /// How long after reading the last response on the connection the sender sent this batch.
    pub(super) idle: Duration,
    pub(super) ops: Vec<Received>,
}

/// Decodes a whole request, before any of its operations is begun.
pub(super) fn decode_request(wire: u8, mut input: Bytes) -> Result<Request, BatchError> {
    check_version(wire, &mut input)?;
    let epoch = Epoch(input.try_get_u64_le().map_err(|_| TRUNCATED)?);
    let report = take_report(&mut input)?;
    let idle = Duration::from_micros(input.try_get_u32_le().map_err(|_| TRUNCATED)?.into());
    let (count, is_stuck) = take_count_and_flag(wire, &mut input)?;
    let sender = SenderState { epoch, disk: DiskState { report, is_stuck } };

    let mut ops = Vec::with_capacity(count);
    for _ in 0..count {
        ops.push(take_operation(&mut input)?);
    }

    check_end(&input)?;
    Ok(Request { sender, idle, ops })
}

/// Reads one frame. Content that is not understood is no error, so that the other operations can still be served.
#[inline]
fn take_operation(input: &mut Bytes) -> Result<Received, BatchError> {
    let remaining_ms = input.try_get_u32_le().map_err(|_| TRUNCATED)?;
    let len_and_flag = input.try_get_u32_le().map_err(|_| TRUNCATED)?;
    let planned = Epoch(input.try_get_u64_le().map_err(|_| TRUNCATED)?);
    let frame = take_frame(input, len_and_flag & !TRACED)?;

    let remaining = Duration::from_millis(remaining_ms.into());
    let has_trace = len_and_flag & TRACED != 0;
    Ok(match decode_content(frame, has_trace) {
        Some((trace, request)) => Received { remaining, planned, trace, request: Some(request) },
        None => Received { remaining, planned, trace: None, request: None },
    })
}

/// Decodes the trace and the operation in a frame. `None` if either is invalid, or if bytes are left over.
fn decode_content(mut frame: Bytes, has_trace: bool) -> Option<(Option<Arc<Trace>>, ReplicaRequest)> {
    let trace = if has_trace { Some(Arc::new(Trace::decode(&mut frame).ok()?)) } else { None };
    let request = ReplicaRequest::decode(&mut frame).ok()?;

    if !frame.is_empty() {
        return None;
    }
    Some((trace, request))
}

// The status codes of the results in a response.
const STATUS_REPLY: u8 = 0;
/// The operation was certainly not carried out.
const STATUS_NOT_BEGUN: u8 = 1;
/// The operation may have been carried out, but has no reply.
const STATUS_LOST: u8 = 2;
const STATUS_TIMED_OUT: u8 = 3;
/// The operation is still running. Its result follows in a later response (P10). This status exists from the wire
/// version `PARTIAL_ANSWERS` on.
const STATUS_RUNNING: u8 = 4;

pub(super) type OpResult = Result<ReplicaReply, ReplicaError>;

/// The header of a response: version, `DiskReport`, count.
const RESPONSE_HEAD_BYTES: usize = 1 + DiskReport::BYTES + 4;
/// The header of a result: status, length.
const RESULT_HEAD_BYTES: usize = 1 + 4;
/// The room that is reserved for each result at first.
const RESULT_BYTES_ESTIMATE: usize = 16;

/// Encodes the response to a batch. `results` has one entry for each operation, in order, with `None` for an operation
/// that is still running.
///
/// The reply to a read or a listing is replaced by a `Busy` refusal if it would make the response longer than
/// `values_bytes_max`. The first result is never replaced.
pub(super) fn encode_replies(
    wire: u8,
    disk: &DiskState,
    results: Vec<Option<OpResult>>,
    values_bytes_max: usize,
) -> Bytes {
    let mut out = Vec::with_capacity(RESPONSE_HEAD_BYTES + results.len() * RESULT_BYTES_ESTIMATE);
    out.push(wire);
    out.extend_from_slice(&disk.report.encode());
    out.put_u32_le(disk.count_with_flag(wire, results.len()));

    for result in results {
        // The header is filled in below. A status of zero is `STATUS_REPLY`.
        let at = out.len();
        let reply_at = at + RESULT_HEAD_BYTES;
        out.extend_from_slice(&[0; RESULT_HEAD_BYTES]);

        match result {
            Some(Ok(reply)) => {
                reply.encode_into(&mut out);

                let is_first = at == RESPONSE_HEAD_BYTES;
                if carries_values(&reply) && !is_first && out.len() > values_bytes_max {
                    out.truncate(reply_at);
                    ReplicaReply::Refused(Refusal::Busy).encode_into(&mut out);
                }
            }
            Some(Err(ReplicaError::NotSent)) => out[at] = STATUS_NOT_BEGUN,
            Some(Err(ReplicaError::Lost)) => out[at] = STATUS_LOST,
            Some(Err(ReplicaError::TimedOut)) => out[at] = STATUS_TIMED_OUT,
            None => out[at] = STATUS_RUNNING,
        }

        let len = (out.len() - reply_at) as u32;
        out[at + 1..reply_at].copy_from_slice(&len.to_le_bytes());
    }
    out.into()
}

/// Whether this is the reply to a read or a listing. The reply to a write is never replaced by a refusal, which would
/// wrongly say that nothing was written.
fn carries_values(reply: &ReplicaReply) -> bool {
    matches!(reply, ReplicaReply::Value(_) | ReplicaReply::ValueAndEvaluators { .. } | ReplicaReply::Listed(_))
}

/// Decodes the response to a batch of `ops` operations. A result is `None` if the operation is still running. A reply
/// that is not understood becomes `Lost`.
pub(super) fn decode_replies(
    wire: u8,
    mut input: Bytes,
    ops: usize,
) -> Result<(DiskState, Vec<Option<OpResult>>), BatchError> {
    check_version(wire, &mut input)?;
    let report = take_report(&mut input)?;
    let (count, is_stuck) = take_count_and_flag(wire, &mut input)?;
    if count != ops {
        return Err(BatchError("the numbers of replies and operations differ"));
    }

    let mut results = Vec::with_capacity(ops);
    for _ in 0..ops {
        let status = input.try_get_u8().map_err(|_| TRUNCATED)?;
        let len = input.try_get_u32_le().map_err(|_| TRUNCATED)?;
        let mut frame = take_frame(&mut input, len)?;

        results.push(match status {
            STATUS_REPLY => Some(ReplicaReply::decode(&mut frame).map_err(|_| ReplicaError::Lost)),
            STATUS_NOT_BEGUN => Some(Err(ReplicaError::NotSent)),
            STATUS_TIMED_OUT => Some(Err(ReplicaError::TimedOut)),
            STATUS_RUNNING if wire >= ClusterVersion::PARTIAL_ANSWERS.0 => None,
            // `STATUS_LOST`, or a status that is unknown.
            _ => Some(Err(ReplicaError::Lost)),
        });
    }

    check_end(&input)?;
    Ok((DiskState { report, is_stuck }, results))
}

fn check_version(wire: u8, input: &mut Bytes) -> Result<(), BatchError> {
    match input.try_get_u8() {
        Ok(version) if version == wire => Ok(()),
        Ok(_) => Err(BatchError("not the version of the handshake")),
        Err(_) => Err(TRUNCATED),
    }
}

fn take_report(input: &mut Bytes) -> Result<DiskReport, BatchError> {
    let report = input.first_chunk().map(DiskReport::decode).ok_or(TRUNCATED)?;
    input.advance(DiskReport::BYTES);
    Ok(report)
}

/// Reads the count field of a header. Returns the count, and whether the sender's disk is stuck.
fn take_count_and_flag(wire: u8, input: &mut Bytes) -> Result<(usize, bool), BatchError> {
    let field = input.try_get_u32_le().map_err(|_| TRUNCATED)?;
    let is_stuck = field & STUCK != 0 && wire >= ClusterVersion::STUCK_DISKS.0;
    let count = if is_stuck { field & !STUCK } else { field } as usize;

    if count > BATCH_OPS_MAX {
        return Err(BatchError("too many operations"));
    }
    Ok((count, is_stuck))
}

/// Takes the `len` bytes that follow the header of a frame or of a result.
fn take_frame(input: &mut Bytes, len: u32) -> Result<Bytes, BatchError> {
    let len = len as usize;
    if len > input.len() { Err(TRUNCATED) } else { Ok(input.split_to(len)) }
}

fn check_end(input: &Bytes) -> Result<(), BatchError> {
    if input.is_empty() { Ok(()) } else { Err(BatchError("trailing bytes")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rondo_coordinator::{ReplicaValue, ReplyContent};
    use rondo_storage::Key;
    use rondo_storage::store::{NodeStart, ReportedDisk};
    use rondo_storage::versions::ActorId;

    const WIRE: u8 = ClusterVersion::HIGHEST.0;

    fn read(number: usize) -> ReplicaRequest {
        ReplicaRequest::Read { key: Key::new("b", &format!("k{number}")).unwrap(), want: ReplyContent::Object }
    }

    fn keys(sealed: &EncodedBatch) -> Vec<String> {
        let Request { ops, .. } = decode_request(WIRE, sealed.bytes.clone()).unwrap();
        assert_eq!(ops.len(), sealed.ops.len());
        ops.into_iter()
            .map(|op| match op.request {
                Some(ReplicaRequest::Read { key, .. }) => key.key().to_owned(),
                other => panic!("{other:?}"),
            })
            .collect()
    }

    fn sender(epoch: u64) -> SenderState {
        let start = NodeStart { counter: epoch, instance: ActorId(7) };
        let report = DiskReport { sender: None, receiver: Some(ReportedDisk { start, durable: 3 }) };
        SenderState { epoch: Epoch(epoch), disk: DiskState { report, is_stuck: epoch > 3 } }
    }

    fn batch_of(deadlines: impl IntoIterator<Item = Instant>) -> Batch {
        let mut batch = Batch::new(0);
        for (number, deadline) in deadlines.into_iter().enumerate() {
            batch.push(&read(number), Epoch(7), None, deadline, Reply::new(Box::new(|_| ())));
        }
        batch
    }

    fn sealed_now(batch: Batch) -> EncodedBatch {
        let now = Instant::now();
        batch.seal(WIRE, sender(1), now, now).0
    }

    #[test]
    fn an_operation_that_is_late_or_answered_does_not_leave() {
        let now = Instant::now();
        let later = now + Duration::from_millis(1_500);
        let mut batch = batch_of([later, now, later, later, now]);
        batch.ops[3].reply = None;
        let (sealed, late) = batch.seal(WIRE, sender(9), now - Duration::from_micros(17), now);
        assert_eq!(keys(&sealed), ["k0", "k2"]);
        assert_eq!(late.len(), 2);
        let Request { sender: sent_by, idle, ops } = decode_request(WIRE, sealed.bytes.clone()).unwrap();
        assert_eq!((sent_by, idle), (sender(9), Duration::from_micros(17)));
        assert!(ops.iter().all(|op| op.remaining == Duration::from_millis(1_500) && op.planned == Epoch(7)));
    }

    #[test]
    fn a_batch_that_did_not_leave_is_sealed_again_with_what_is_left() {
        let now = Instant::now();
        let batch =
            batch_of([now + Duration::from_secs(9), now + Duration::from_secs(1), now + Duration::from_secs(9)]);
        let (sealed, late) = batch.seal(WIRE, sender(1), now, now);
        assert!(late.is_empty());
        let (sealed, late) = sealed.unseal().seal(WIRE, sender(2), now, now + Duration::from_secs(2));
        assert_eq!(late.len(), 1);
        assert_eq!(keys(&sealed), ["k0", "k2"]);
        let Request { sender: sent_by, ops, .. } = decode_request(WIRE, sealed.bytes).unwrap();
        assert_eq!((sent_by, ops[0].remaining), (sender(2), Duration::from_secs(7)));
    }

    #[test]
    fn results_come_back_as_they_were() {
        let object = || ReplicaReply::Value(ReplicaValue::Object(Bytes::from_static(b"0123456789")));
        let results = vec![
            Some(Ok(ReplicaReply::Merged)),
            Some(Err(ReplicaError::NotSent)),
            Some(Ok(object())),
            Some(Err(ReplicaError::Lost)),
            None,
            Some(Err(ReplicaError::TimedOut)),
            Some(Ok(object())),
        ];
        let bytes = encode_replies(WIRE, &sender(4).disk, results.clone(), 1_000);
        let (disk, decoded) = decode_replies(WIRE, bytes.clone(), results.len()).unwrap();
        assert_eq!(disk, sender(4).disk);
        assert_eq!(format!("{decoded:?}"), format!("{results:?}"));
        assert!(decode_replies(WIRE, bytes.clone(), results.len() - 1).is_err());
        assert!(decode_replies(WIRE, bytes.slice(..bytes.len() - 1), results.len()).is_err());
    }

    #[test]
    fn an_earlier_release_is_not_told_of_a_stuck_disk() {
        let wire = ClusterVersion::PREVIOUS.0;
        let encode = |is_stuck| encode_replies(wire, &DiskState { is_stuck, ..DiskState::default() }, Vec::new(), 0);
        assert_eq!(encode(true), encode(false));
    }

    #[test]
    fn values_beyond_the_bound_are_refused_and_writes_never() {
        let object = || Ok(ReplicaReply::Value(ReplicaValue::Object(Bytes::from(vec![1; 100]))));
        let results = [object(), object(), Ok(ReplicaReply::Merged)].map(Some).to_vec();
        let (_, decoded) = decode_replies(WIRE, encode_replies(WIRE, &DiskState::default(), results, 50), 3).unwrap();
        assert!(matches!(
            decoded[..],
            [
                Some(Ok(ReplicaReply::Value(_))),
                Some(Ok(ReplicaReply::Refused(Refusal::Busy))),
                Some(Ok(ReplicaReply::Merged))
            ]
        ));
    }

    #[test]
    fn an_operation_that_is_not_understood_spoils_only_itself() {
        let later = Instant::now() + Duration::from_secs(9);
        let sealed = sealed_now(batch_of([later, later]));
        let mut bytes = sealed.bytes.to_vec();
        bytes[HEAD_BYTES + FRAME_HEAD_BYTES] = 0xff;
        let Request { ops, .. } = decode_request(WIRE, bytes.into()).unwrap();
        assert!(ops[0].request.is_none() && ops[1].request.is_some());
    }

    #[test]
    fn a_trace_travels_with_its_operation_and_costs_the_others_nothing() {
        let later = Instant::now() + Duration::from_secs(9);
        let trace = Trace { trace_id: 7, parent_id: 8, flags: 1, request_id: "order-7".into() };
        let mut batch = Batch::new(0);
        let sizes = [None, Some(&trace), None]
            .map(|trace| batch.push(&read(1), Epoch(7), trace, later, Reply::new(Box::new(|_| ()))));
        assert_eq!((sizes[0], sizes[1]), (sizes[2], sizes[0] + 16 + 8 + 1 + 1 + 7));
        let Request { ops, .. } = decode_request(WIRE, sealed_now(batch).bytes).unwrap();
        let traces: Vec<_> = ops.iter().map(|op| op.trace.as_deref()).collect();
        assert_eq!(traces, [None, Some(&trace), None]);
        assert!(ops.iter().all(|op| op.request.is_some()));
    }

    proptest! {
        #[test]
        fn damaged_batches_never_panic(cut in 0_usize..200, at in 0_usize..200, byte: u8, noise: Vec<u8>) {
            let later = Instant::now() + Duration::from_secs(9);
            let sealed = sealed_now(batch_of([later, later, later]));
            let mut bytes = sealed.bytes.to_vec();
            bytes.truncate(cut);
            if let Some(place) = bytes.get_mut(at) {
                *place = byte;
            }
            if cut < sealed.bytes.len() && at >= cut {
                prop_assert!(decode_request(WIRE, bytes.clone().into()).is_err());
            }
            let _ = decode_request(WIRE, bytes.clone().into());
            let _ = decode_replies(WIRE, bytes.into(), 3);
            let _ = decode_request(WIRE, noise.clone().into());
            let _ = decode_replies(WIRE, noise.into(), 1);
        }
    }
}
