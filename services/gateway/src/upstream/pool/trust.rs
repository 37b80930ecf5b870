//! The TLS configuration of an endpoint: that of the gateway, or a route's own.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use api::gateway::latest::UpstreamTls;
use chassis::problem::chain;
use client::TlsConfig;
use mutex::Mutex;

/// The inode, size and modification time of a file, or `None` if it is missing.
type Version = Option<(u64, u64, i64, i64)>;

pub(crate) enum Trust {
    Shared(Arc<TlsConfig>),
    Route(RouteTrust),
}

pub(crate) struct RouteTrust {
    settings: Arc<UpstreamTls>,
    /// The gateway's `pool.ca_file`.
    default_ca_file: String,
    loaded: Mutex<Option<(Vec<Version>, Arc<TlsConfig>)>>,
}

impl Trust {
    pub(crate) fn of_route(settings: Arc<UpstreamTls>, default_ca_file: String) -> Self {
        Self::Route(RouteTrust { settings, default_ca_file, loaded: Mutex::default() })
    }

    /// Returns the configuration for a new connection.
    pub(super) fn current(&self) -> io::Result<Arc<TlsConfig>> {
        match self {
            Self::Shared(config) => Ok(Arc::clone(config)),
            Self::Route(route) => route.current().map_err(io::Error::other),
        }
    }
}

impl RouteTrust {
    /// Reloads the files if they have changed. While they are invalid, such as between the replacement
    /// of a certificate and that of its key, the previous ones stay in use.
    fn current(&self) -> Result<Arc<TlsConfig>, String> {
        let UpstreamTls { ca_file, pinned_certificate_file, certificate_file, key_file, .. } =
            &*self.settings;
        let files = [ca_file, pinned_certificate_file, certificate_file, key_file];
        let versions: Vec<_> = files.into_iter().flatten().map(|file| version(file)).collect();
        let mut loaded = self.loaded.lock();
        let config = match loaded.clone() {
            Some((known, config)) if known == versions => return Ok(config),
            previous => match (load(&self.settings, &self.default_ca_file), previous) {
                (Ok(config), _) => Arc::new(config),
                (Err(error), None) => return Err(error),
                (Err(error), Some((_, config))) => {
                    tracing::error!(
                        error,
                        "cannot reload a route's TLS files; keeping the previous ones"
                    );
                    config
                }
            },
        };
        *loaded = Some((versions, Arc::clone(&config)));
        Ok(config)
    }
}

fn version(file: &str) -> Version {
    let metadata = Path::new(file).metadata().ok()?;
    Some((metadata.ino(), metadata.len(), metadata.mtime(), metadata.mtime_nsec()))
}

/// Reads the files of a route. The error names the setting.
pub(crate) fn load(settings: &UpstreamTls, default_ca_file: &str) -> Result<TlsConfig, String> {
    let (setting, config) = match (&settings.pinned_certificate_file, &settings.ca_file) {
        (Some(file), _) => ("tls.pinned_certificate_file", TlsConfig::pinned(Path::new(file))),
        (None, Some(file)) => ("tls.ca_file", TlsConfig::with_only_file(Path::new(file))),
        (None, None) if default_ca_file.is_empty() => ("tls.ca_file", Ok(TlsConfig::default())),
        (None, None) => ("pool.ca_file", TlsConfig::with_file(Path::new(default_ca_file))),
    };
    let mut config = config.map_err(|error| format!("{setting}: {}", chain(&error)))?;
    if let (Some(certificate), Some(key)) = (&settings.certificate_file, &settings.key_file) {
        config = config
            .with_certificate(Path::new(certificate), Path::new(key))
            .map_err(|error| format!("tls.certificate_file and tls.key_file: {}", chain(&error)))?;
    }
    Ok(config.with_setting_names(setting, Some("tls.certificate_file")))
}
