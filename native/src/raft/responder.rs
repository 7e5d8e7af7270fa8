//! How the host answers clients without the application, although it understands neither entries nor requests.
//!
//! Writes and reads that bypass the application are *direct*. Each ends in one call of `committed` or `answer`, unless
//! the host stops first.

use super::out::Payload;
use bytes::Bytes;

/// Each replica has one responder, which sees the entries that it appends as a leader. The host resets it when the
/// replica stops leading, or fails to append an admitted write.
pub trait Responder: Default + Send + 'static {
    /// The client behind one of the application's proposals.
    type Call: Send;
    type Write: Send;
    type Read: Default + Send;
    /// The host passes these to its `Links`.
    type Answer: Default + Send;

    /// The group and the log entry of a direct write.
    fn describe_write(write: &Self::Write) -> (u64, &Bytes);
    /// The groups of a direct read, and its size in bytes.
    fn describe_read(read: &Self::Read) -> (&[u64], usize);
    /// Whether only readers of its group notice when this entry is applied (`delayed_entries`).
    fn can_postpone(entry: &[u8]) -> bool;

    /// Called before each batch of appends, with the log's last index.
    fn begin(&mut self, term: u64, last: u64);
    /// A proposal was appended. Returns the answer to send on commit, if that is already certain.
    fn append(&mut self, payload: &[u8], call: Option<&Self::Call>) -> Option<Self::Answer>;
    /// Whether a direct write may join this batch. `awaits_apply`: it must not be answered before it is applied.
    fn admit(&mut self, write: &mut Self::Write, awaits_apply: bool) -> bool;
    fn append_admitted(&mut self, write: Self::Write) -> Self::Answer;

    /// The entry of a prepared answer is committed. `request` is 0 for a direct write. Returns the `request` and
    /// `payload` of its `Applied`, and the answer if it can be sent now.
    fn committed(answer: Self::Answer, request: u64, entry: Bytes) -> (u64, Payload, Option<Self::Answer>);
    fn answer(outcome: Outcome<Self>) -> Self::Answer;
}

/// How a direct request ended, other than by a commit.
pub enum Outcome<R: Responder> {
    /// The write was never appended.
    WriteRefused(R::Write),
    /// Another entry was committed at its index.
    WriteLost(R::Answer),
    /// This replica will never learn whether it was committed.
    WriteUnknown(R::Answer),
    ReadRefused(R::Read),
    /// The read index of each group. All entries up to these have been delivered.
    ReadReady(R::Read, Vec<u64>),
}
