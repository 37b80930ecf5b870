//! The services that can be archived.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Service {
    Coordinator,
    Broker,
    Replica,
}

impl Service {
    /// Parses the name in an archive, which must never select any other program.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::value_variants().iter().copied().find(|service| service.name() == name)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Broker => "broker",
            Self::Replica => "replica",
        }
    }

    pub(crate) fn program(self) -> String {
        format!("quartet-{}", self.name())
    }
}

impl From<Service> for cli::cluster::Service {
    fn from(service: Service) -> Self {
        match service {
            Service::Coordinator => Self::Coordinator,
            Service::Broker => Self::Broker,
            Service::Replica => Self::Replica,
        }
    }
}
