//! The context in which the commands of one connection run, and the names in its virtual host.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use amqp::{Exception, ReplyCode};
use broker_core::Broker;
use broker_core::sessions::SessionId;
use chassis::Caller;
use chassis::connections::Listing;
use messaging::ids::Name;
use mutex::Mutex;

use crate::errors::precondition_failed;
use crate::server::Server;

/// The two ends of a connection.
#[derive(Clone, Copy)]
pub(crate) struct Endpoints {
    pub(crate) client: SocketAddr,
    pub(crate) server: SocketAddr,
}

/// The client of an open connection.
pub(crate) struct Client {
    pub(crate) server: Arc<Server>,
    pub(crate) endpoints: Endpoints,
    pub(crate) listing: Listing,
    /// `connection.update-secret` replaces it.
    pub(crate) current_caller: Mutex<Caller>,
    /// The name of the token, or the name in the login if the broker has no authentication.
    pub(crate) user: String,
    /// The name that the client has given its connection.
    pub(crate) name: String,
    /// The client understands a `basic.cancel` from the server.
    pub(crate) accepts_cancel: bool,
    /// The client understands `connection.blocked`.
    pub(crate) accepts_blocked: bool,
    pub(crate) virtual_host: VirtualHost,
    pub(crate) frame_max: u32,
    pub(crate) session: SessionId,
    /// The server-named queues that this connection has declared without making them exclusive.
    pub(crate) generated_queues: Mutex<BTreeSet<Name>>,
}

impl Client {
    pub(crate) fn broker(&self) -> &Broker {
        &self.server.broker
    }

    pub(crate) fn caller(&self) -> Caller {
        self.current_caller.lock().clone()
    }
}

/// A virtual host, which is a prefix of the names of queues and exchanges.
pub(crate) struct VirtualHost {
    name: String,
    /// Empty for `/`, and `NAME.` for any other virtual host.
    namespace: String,
}

impl VirtualHost {
    /// Some clients send an empty name for a URL that ends with a slash.
    pub(crate) fn new(name: &str) -> Self {
        match name {
            "" | "/" => Self { name: "/".to_owned(), namespace: String::new() },
            _ => Self { name: name.to_owned(), namespace: format!("{name}.") },
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns the broker's name for a queue or an exchange of the client.
    pub(crate) fn qualify(&self, name: &str) -> Result<Name, Exception> {
        Name::extended([&self.namespace, name].concat()).map_err(precondition_failed)
    }

    /// Returns the client's name for a queue or an exchange of the broker.
    pub(crate) fn local<'a>(&self, name: &'a Name) -> &'a str {
        name.as_str().strip_prefix(&self.namespace).unwrap_or(name.as_str())
    }

    /// Describes a resource in RabbitMQ's words, which some clients parse.
    pub(crate) fn describe(&self, kind: &str, name: &Name) -> String {
        format!("{kind} '{}' in vhost '{}'", self.local(name), self.name)
    }

    pub(crate) fn not_found(&self, kind: &str, name: &Name) -> Exception {
        Exception::new(ReplyCode::NotFound, format!("no {}", self.describe(kind, name)))
    }

    pub(crate) fn locked(&self, queue: &Name) -> Exception {
        let queue = self.describe("queue", queue);
        let detail = format!(
            "cannot obtain exclusive access to locked {queue}; another connection owns it, or it \
             was declared with another value of 'exclusive'"
        );
        Exception::new(ReplyCode::ResourceLocked, detail)
    }
}
