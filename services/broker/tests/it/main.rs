//! The broker over HTTP: a real server on a free port, with a directory of its own.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod authorization;
mod backup;
mod bad_input;
mod cluster;
mod consumers;
mod data_dir;
mod dead_letters;
mod door;
mod drops;
mod events;
mod filters;
mod force;
mod growth;
mod json_input;
mod keyed;
mod large_responses;
mod live;
mod metrics;
mod openapi;
mod patch;
mod pauses;
mod push;
mod push_events;
mod push_failures;
mod queues;
mod requests;
mod restart;
mod secure;
mod server;
mod sqs;
mod sqs_fifo;
mod sqs_parameters;
mod streams;
mod subjects;
mod subscription_redrive;
mod tls;
mod topics;
mod trace;
mod trace_details;
mod trio;
mod webhook;
