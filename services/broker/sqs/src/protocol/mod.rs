//! The I/O-free rules of the SQS protocol: names, attributes, digests, receipt handles and errors.
//!
//! An SQS queue is an ordinary queue, so clients can mix the SQS and native APIs. Settings that the
//! engine uses are in [`QueueConfig`](messaging::config::QueueConfig), and the rest are in the
//! catalog's notes on the queue ([`QueueMetadata`]). SQS data of a message is stored in attributes
//! with the prefix `sqs.`.
//!
//! **Invariant:** nothing here reads a clock or waits.
//! **Invariant:** a digest covers exactly the data that is returned with it.

mod actions;
mod attempts;
mod batch;
mod error;
mod faults;
mod handle;
mod incoming;
mod md5;
mod message;
mod metadata;
mod names;
mod settings;
mod system;
mod task;
mod text;
mod trace_header;

pub(crate) use actions::ACTIONS;
pub(crate) use attempts::{Attempts, CachedReceive};
pub(crate) use batch::check_batch;
pub(crate) use error::{Code, Fault};
pub(crate) use handle::ReceiptHandle;
pub(crate) use incoming::{Entry, Prepared, prepare};
pub(crate) use md5::{of_attributes, of_body};
pub(crate) use message::{AttributeFilter, base64_encoding};
pub(crate) use metadata::QueueMetadata;
pub(crate) use names::{QueueNaming, message_id, no_such_queue, sequence_number};
pub(crate) use settings::{COUNTS, NO_POLICIES, Settings, TIMES};
pub(crate) use system::{System, SystemNames};
pub(crate) use task::Task;
pub(crate) use text::check_token;
pub(crate) use trace_header::TraceHeader;
