//! `check-config` and startup agree on the files that the settings refer to.

use chassis::ServiceConfig as _;
use chassis::clock::Clock;
use gateway::Config;

type Setter = fn(&mut Config, String);

const SETTINGS: [(&str, Setter); 5] = [
    ("routes_file", |config, path| config.routes_file = path),
    ("service_token_file", |config, path| config.service_token_file = path),
    ("pool.ca_file", |config, path| config.pool.ca_file = path),
    ("callbacks.ca_file", |config, path| config.callbacks.ca_file = path),
    ("access_log.file", |config, path| config.access_log.file = path),
];

#[tokio::test]
async fn file_check_fails_exactly_when_startup_fails() {
    for (key, set) in SETTINGS {
        for name in ["absent", "absent/file", "empty", "invalid", "."] {
            let directory = tempfile::tempdir().unwrap();
            std::fs::write(directory.path().join("empty"), "").unwrap();
            std::fs::write(directory.path().join("invalid"), "[routes.x]\nbogus = 1\n").unwrap();
            let mut config = Config::default();
            config.base.data_dir = std::path::PathBuf::new();
            set(&mut config, directory.path().join(name).to_str().unwrap().to_owned());

            let error = config.check_files().err().map(|error| error.to_string());
            assert!(!directory.path().join("absent").exists(), "{key}: the check created a file");
            assert!(error.as_ref().is_none_or(|error| error.contains(key)), "{key}: {error:?}");
            let started =
                chassis::testing::try_start(config, Clock::system(), gateway::start).await;
            assert_eq!(error.is_some(), started.is_err(), "{key} = {name}: {error:?}");
        }
    }
}
