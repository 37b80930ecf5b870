//! Validation of the base URLs that clients are built with.

use client::Url;
use client::etcd::Etcd;
use client::http::{Client, Config};

#[tokio::test]
async fn base_url_with_credentials_is_rejected_without_showing_them() {
    for (text, shown) in [
        ("http://:hunter2@localhost:1", "`http://***@localhost:1/`"),
        ("http://ann:hunter2@localhost:1", "`http://***@localhost:1/`"),
        ("https://hunter2@localhost:1", "`https://***@localhost:1/`"),
        ("hunter2:hunter2@localhost:1", "`***@localhost:1`"),
        ("http://localhost:1/?token=hunter2", "`http://localhost:1/?`"),
    ] {
        let url: Url = text.parse().unwrap();
        let http = Client::new(Config::default(), [url.clone()]).unwrap_err();
        for error in [http, Etcd::new([url]).unwrap_err()] {
            assert!(error.to_string().contains(shown), "{text}: {error}");
            assert!(!format!("{error:?}").contains("hunter2"), "{text}: {error:?}");
        }
    }
}
