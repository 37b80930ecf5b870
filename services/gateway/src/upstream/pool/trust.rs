//! The TLS configuration of an endpoint: that of the gateway, or a route's own.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Weak};

use api::gateway::latest::UpstreamTls;
use chassis::problem::chain;
use client::TlsConfig;
use client::credentials::FileWatcher;
use mutex::Mutex;

/// The inode, size and modification time of a file, or `None` if it is missing.
type Version = Option<(u64, u64, i64, i64)>;

pub(crate) enum Trust {
    Shared(Arc<TlsConfig>),
    Route(Arc<RouteTrust>),
}

pub(crate) struct RouteTrust {
    settings: Arc<UpstreamTls>,
    /// The gateway's `pool.ca_file`.
    default_ca_file: String,
    files: FileWatcher,
    loaded: Mutex<Option<(Vec<Version>, Arc<TlsConfig>)>>,
}

/// The TLS configurations of all routes. Endpoints with equal settings share one.
pub(crate) struct RouteTrusts {
    /// The gateway's `pool.ca_file`.
    default_ca_file: String,
    files: FileWatcher,
    in_use: Mutex<Vec<Weak<RouteTrust>>>,
}

impl RouteTrusts {
    pub(crate) fn new(default_ca_file: String, files: FileWatcher) -> Arc<Self> {
        Arc::new(Self { default_ca_file, files, in_use: Mutex::default() })
    }

    pub(crate) fn get(&self, settings: Arc<UpstreamTls>) -> Trust {
        let mut in_use = self.in_use.lock();
        in_use.retain(|route| route.strong_count() > 0);
        if let Some(route) =
            in_use.iter().filter_map(Weak::upgrade).find(|route| route.settings == settings)
        {
            return Trust::Route(route);
        }
        let route = Arc::new(RouteTrust {
            settings,
            default_ca_file: self.default_ca_file.clone(),
            files: self.files.clone(),
            loaded: Mutex::default(),
        });
        // An idle route has its expiry metrics too. The first connection reports an error.
        let _ = route.current();
        in_use.push(Arc::downgrade(&route));
        Trust::Route(route)
    }
}

impl Trust {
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
            Some((_, config)) => {
                self.files.reload_tls(&config);
                config
            }
            None => {
                let config = load(&self.settings, &self.default_ca_file)?;
                let has_own_ca = ca_file.is_some() || pinned_certificate_file.is_some();
                let setting = if has_own_ca { "routes.tls.ca_file" } else { "pool.ca_file" };
                self.files.watch_tls(setting, &config);
                self.files.watch_client_certificate("routes.tls.certificate_file", &config);
                Arc::new(config)
            }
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
