//! Integration tests of the client against scripted servers, a real etcd and the Quartet services.

#[cfg(test)]
mod process;
#[cfg(test)]
mod scripted_server;

#[cfg(test)]
mod application;
#[cfg(test)]
mod base_url;
#[cfg(test)]
mod breaker;
#[cfg(test)]
mod etcd;
#[cfg(test)]
mod live;
#[cfg(test)]
mod outage;
#[cfg(test)]
mod outcome;
#[cfg(test)]
mod requests;
#[cfg(test)]
mod retry;
#[cfg(test)]
mod spans;
#[cfg(test)]
mod stream;
#[cfg(test)]
mod transport;
#[cfg(test)]
mod typed;
