//! The restore of one topic, queue or key prefix into a live cluster.
//!
//! 1. `quartet backup restore-into` creates an *extract*: a temporary file that starts with a [`Part`].
//! 2. `restore --archive-stream --extract FILE` of the service replays the archive, and appends the
//!    content of that part as [`Item`]s. It serves no client and changes none of the data.
//! 3. `quartet backup` sends the items to the live cluster. Where the ordinary API cannot express the
//!    stored form, it uses the routes of this module.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::partial::{Detail, LargeKeyStep, QueueImport, ReplayPlan, TopicImport};

/// The replica's route for a [`KeyImport`].
pub const KEY_IMPORT_ROUTE: &str = "/v1/import";
/// The broker's route for a [`MessageImport::Topic`].
pub const TOPIC_IMPORT_ROUTE: &str = "/v1/topics/{topic}/import";
/// The broker's route for a [`MessageImport::Queue`].
pub const QUEUE_IMPORT_ROUTE: &str = "/v1/queues/{queue}/import";

/// The size at which a batch of messages or elements ends.
pub const BATCH_BYTES: usize = 256 << 10;
/// The number of messages or elements at which a batch ends.
pub const BATCH_LEN: usize = 1_000;

/// The data to extract.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Part {
    /// The keys that start with these bytes.
    Prefix(Bytes),
    /// The topic with this name.
    Topic(String),
    /// The queue with this name.
    Queue(String),
}

/// One item of an extract.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Item {
    /// A key. Keys are in ascending order.
    Key(KeyRecord),
    /// A batch of the elements of the preceding key.
    Elements(Elements),
    /// The settings of the topic or queue, as the JSON of its `PUT`.
    Settings(String),
    /// A subscription of the topic.
    Subscription {
        /// Its name.
        name: String,
        /// The JSON of its `PUT`.
        settings: String,
    },
    /// A batch of messages. The batches of one partition are adjacent and in order.
    Messages {
        /// The partition, or 0 for a queue.
        partition: u32,
        /// The number of messages.
        count: u64,
        /// The total size of their bodies.
        body_bytes: u64,
        /// The messages, in a form that only the broker reads.
        data: Bytes,
    },
    /// The position of a consumer in one partition.
    Position {
        /// The consumer.
        consumer: Consumer,
        /// The partition.
        partition: u32,
        /// The number of extracted messages before the position.
        consumed: u64,
    },
    /// A description of a difference that every restore has, such as new delivery counts.
    Warning(String),
    /// The last item.
    End {
        /// The time that the replay has reached.
        time_ms: u64,
    },
    /// Any other item.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    Detail(Detail),
    /// A description of archived state that the extract lacks. The operator must accept it.
    Omission(String),
}

/// A consumer whose position the broker stores.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Consumer {
    /// The subscription with this name.
    Subscription(String),
    /// The Kafka consumer group with this name.
    Group(String),
}

/// The subkeys and values of element records of a large Redis collection or a stream.
pub type Elements = Vec<(Bytes, Bytes)>;

/// A key of the coordinator or the replica, in its stored form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyRecord {
    /// The key, as clients name it.
    pub key: Bytes,
    /// The value, or the header of a collection.
    pub value: Bytes,
    /// The content type, in the replica.
    pub content_type: Option<String>,
    /// The expiry time in Unix milliseconds, in the replica.
    pub expires_at_ms: Option<u64>,
    /// True if `value` is the header of a large Redis collection or a stream.
    pub is_header: bool,
    /// The key's lease, in the coordinator.
    pub lease_id: Option<i64>,
    /// The time that the lease had left.
    pub lease_seconds: u64,
}

/// A request to [`KEY_IMPORT_ROUTE`]. Its response is `true`, unless a comparison finds a difference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KeyImport {
    /// Compares a header and some of its elements with the stored ones, and changes nothing.
    Compare {
        /// The key with its header.
        record: KeyRecord,
        /// The elements that the stored collection must have.
        elements: Elements,
    },
    /// Adds elements to an upload, which no client sees. An abandoned upload expires.
    Stage {
        /// The key with its header.
        record: KeyRecord,
        /// A random ID of the upload.
        upload: String,
        /// True if the request starts the upload.
        is_first: bool,
        /// The elements to add.
        elements: Elements,
    },
    /// Writes a key atomically, with the elements of its upload.
    Put {
        /// The key.
        record: KeyRecord,
        /// The upload, if the key has elements.
        upload: Option<String>,
    },
    /// A step for large data of a key. The record has no value.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    Large { record: KeyRecord, step: LargeKeyStep },
}

/// A request that stores the `data` of an [`Item::Messages`] in the broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MessageImport {
    /// Appends to a partition as an idempotent producer. Without data, it only returns the first offset.
    Topic {
        /// The partition.
        partition: u32,
        /// The ID of the producer.
        producer: String,
        /// The number of the batch in its partition, from 0.
        sequence: u64,
        /// The messages.
        data: Bytes,
    },
    /// Sends to a queue. Without data, it sends a placeholder that no consumer receives, for a purge
    /// that must count a message.
    Queue {
        /// The start of each message's deduplication ID, which ends with its archived ID.
        dedup_prefix: String,
        /// Deduplicates retries, even if the queue has no deduplication window.
        idempotency_key: String,
        /// The messages.
        data: Bytes,
    },
    /// Restores other state of a topic than its messages.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    TopicState(TopicImport),
    /// Restores other state of a queue than its messages.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    QueueState(QueueImport),
}

/// The JSON response to a [`MessageImport`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MessageImportResponse {
    /// The number of messages that an earlier request has stored.
    pub duplicates: u64,
    /// The offset after the batch, or the partition's first offset for a request without data. `None`
    /// for a queue and for an old duplicate.
    pub offset: Option<u64>,
}

/// Returns the part of an extract that has no items yet, and the plan if this is the second replay.
///
/// This item is internal to Quartet.
#[doc(hidden)]
pub fn read_request(path: &Path) -> io::Result<(Part, Option<ReplayPlan>)> {
    let mut file = BufReader::new(File::open(path)?);
    let part = crate::read(&mut file).map_err(io::Error::other)?;
    if file.fill_buf()?.is_empty() {
        return Ok((part, None));
    }
    let plan: ReplayPlan = crate::read(&mut file).map_err(io::Error::other)?;
    Ok((part, Some(plan)))
}

/// Appends items to an extract.
#[derive(Debug)]
pub struct ExtractWriter(BufWriter<File>);

impl ExtractWriter {
    /// Opens an extract that has only its [`Part`], and returns that too.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened, or does not start with a part.
    pub fn open(path: &Path) -> io::Result<(Self, Part)> {
        let mut file = OpenOptions::new().read(true).append(true).open(path)?;
        let part = crate::read(&mut file).map_err(io::Error::other)?;
        Ok((Self(BufWriter::new(file)), part))
    }

    /// Like [`Self::open`], for a service that has only keys. Returns the prefix.
    ///
    /// # Errors
    ///
    /// Also fails if the part is not a prefix.
    pub fn open_prefix(path: &Path) -> io::Result<(Self, Bytes)> {
        match Self::open(path)? {
            (writer, Part::Prefix(prefix)) => Ok((writer, prefix)),
            _ => Err(io::Error::other("this service has no topics or queues")),
        }
    }

    /// Appends an item.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn write(&mut self, item: &Item) -> io::Result<()> {
        self.0.write_all(&crate::encode(item))
    }

    /// Appends [`Item::End`].
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn finish(mut self, time_ms: u64) -> io::Result<()> {
        self.write(&Item::End { time_ms })?;
        self.0.flush()
    }
}
