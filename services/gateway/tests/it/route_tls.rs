//! The TLS settings of a route, and the choice of the listener's certificate by SNI.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::json;

use crate::support::Backend;
use crate::support::proxy::{Proxy, route};

/// Writes a self-signed `NAME.pem` and its `NAME.key`. OpenSSL marks such a certificate as a CA.
pub(crate) fn write_certificate(directory: &Path, name: &str, is_ca: bool) -> [String; 2] {
    let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
    parameters.distinguished_name.push(rcgen::DnType::CommonName, name);
    if is_ca {
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    let key = KeyPair::generate().unwrap();
    let certificate = parameters.self_signed(&key).unwrap();
    [("pem", certificate.pem()), ("key", key.serialize_pem())].map(|(extension, text)| {
        let path = directory.join(format!("{name}.{extension}"));
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    })
}

/// Starts a gateway with one route to `server` for each of the `tls` settings, at `/0`, `/1` and so on.
async fn client_of(server: &Proxy, tls: &[String]) -> Proxy {
    let address = server.gateway.context.listen;
    let route = |(index, tls)| {
        format!(
            "[routes.r{index}]\nmatch.path_prefix = '/{index}'\nendpoints = ['https://{address}']\ntls = {{ {tls} }}\n"
        )
    };
    Proxy::start(&tls.iter().enumerate().map(route).collect::<String>()).await
}

#[tokio::test]
async fn route_verifies_certificate_that_listener_chooses_by_server_name() {
    let directory = tempfile::tempdir().unwrap();
    let backend = Backend::always("ok").await;
    let [[one, one_key], [two, two_key]] =
        ["one.test", "two.test"].map(|name| write_certificate(directory.path(), name, true));
    let server = Proxy::start_with(&route("app", "/", &backend, ""), |config, options| {
        config.base.tls.certificate_file = one.clone();
        config.base.tls.key_file = one_key;
        let additional = json!([{ "certificate_file": two, "key_file": two_key }]);
        options.extensions.tls.additional_certificates =
            serde_json::from_value(additional).unwrap();
    })
    .await;
    let cases = [
        (format!("ca_file = '{one}', server_name = 'one.test'"), true),
        (format!("ca_file = '{two}', server_name = 'two.test'"), true),
        (format!("ca_file = '{one}', server_name = 'two.test'"), false),
        (format!("ca_file = '{one}'"), false),
        (format!("pinned_certificate_file = '{one}'"), true),
        (format!("pinned_certificate_file = '{two}'"), false),
        ("server_name = 'one.test'".to_owned(), false),
    ];
    let client = client_of(&server, &cases.clone().map(|(tls, _)| tls)).await;
    for (index, (tls, is_trusted)) in cases.into_iter().enumerate() {
        let response = client.get(&format!("/{index}"), "").await;
        assert_eq!(response.ends_with("\r\n\r\nok"), is_trusted, "{tls}: {response}");
    }
}

#[tokio::test]
async fn route_presents_client_certificate_and_reloads_it() {
    let directory = tempfile::tempdir().unwrap();
    let backend = Backend::always("ok").await;
    let [[own, own_key], trusted, unknown] = ["server", "trusted", "unknown"]
        .map(|name| write_certificate(directory.path(), name, false));
    let server = Proxy::start_with(&route("app", "/", &backend, ""), |config, options| {
        config.base.tls.certificate_file = own.clone();
        config.base.tls.key_file = own_key;
        options.extensions.tls.client_ca_file.clone_from(&trusted[0]);
    })
    .await;
    let [certificate, key] = &unknown;
    let tls = format!(
        "pinned_certificate_file = '{own}', certificate_file = '{certificate}', key_file = '{key}'"
    );
    let client = client_of(&server, &[tls]).await;
    assert_ne!(client.status("/0", "").await, 200);
    for (from, to) in trusted.iter().zip(&unknown) {
        std::fs::rename(from, to).unwrap();
    }
    assert_eq!(client.status("/0", "").await, 200);
}
