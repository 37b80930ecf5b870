use std::fs;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, date_time_ymd,
};
use rustls::RootCertStore;
use rustls::pki_types::{ServerName, UnixTime};
use telemetry::metrics::{Format, Registry};

use super::*;

struct Ca {
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
    fn new(name: &str, last_year: i32) -> Self {
        let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.not_after = date_time_ymd(last_year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = parameters.self_signed(&key).unwrap();
        Self { certificate, issuer: Issuer::new(parameters, key) }
    }

    fn issue(&self, host: &str, change: fn(&mut CertificateParams)) -> Certificate {
        let mut parameters = CertificateParams::new([host.to_owned()]).unwrap();
        change(&mut parameters);
        parameters.signed_by(&KeyPair::generate().unwrap(), &self.issuer).unwrap()
    }
}

#[test]
fn each_defect_is_found_alone() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let ca = Ca::new("ca", 3000);
    let requirements = Requirements {
        usages: &[Usage::Server, Usage::Client],
        hosts: &["a".to_owned()],
        authorities: std::slice::from_ref(ca.certificate.der()),
    };
    assert!(requirements.defects(&[ca.issue("a", |_| ()).into()]).is_empty());
    for (certificate, defect) in [
        (ca.issue("a", |leaf| leaf.not_after = date_time_ymd(2001, 1, 1)), Defect::Expired),
        (ca.issue("a", |leaf| leaf.not_before = date_time_ymd(2900, 1, 1)), Defect::NotYetValid),
        (ca.issue("a", |leaf| leaf.extended_key_usages.push(ClientAuth)), Defect::NoServerAuth),
        (ca.issue("a", |leaf| leaf.extended_key_usages.push(ServerAuth)), Defect::NoClientAuth),
        (ca.issue("b", |_| ()), Defect::WrongHost("a".to_owned())),
        (Ca::new("ca", 3000).issue("a", |_| ()), Defect::UnknownIssuer),
    ] {
        assert_eq!(requirements.defects(&[certificate.into()]), [defect]);
    }
}

#[test]
fn replacement_may_keep_defect_but_not_add_one() {
    let replace = |current: &[Defect]| check_replacement(current, vec![Defect::NoClientAuth]);
    assert_eq!(replace(&[]), Err(Defect::NoClientAuth));
    assert_eq!(replace(&[Defect::NoClientAuth]), Ok(()));
    assert_eq!(replace(&[Defect::Expired]), Ok(()));
}

#[test]
fn existing_verifier_follows_ca_file() {
    let cas = [Ca::new("old", 3000), Ca::new("new", 3000)];
    let [old, new] = cas.each_ref().map(|ca| ca.certificate.pem());
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, &old).unwrap();
    let authorities = Arc::new(Authorities::open(file.path()).unwrap());
    let verifier = Arc::clone(&authorities).verifier(RootCertStore::empty().into());
    let name = ServerName::try_from("a").unwrap();
    let is_trusted = |ca: &Ca| {
        let leaf = ca.issue("a", |_| ());
        verifier.verify_server_cert(leaf.der(), &[], &name, &[], UnixTime::now()).is_ok()
    };
    for (contents, is_accepted, trusted) in [
        (String::new(), false, [true, false]),
        (format!("{new}{}", &old[..100]), false, [true, false]),
        (Ca::new("expired", 2001).certificate.pem(), false, [true, false]),
        (format!("{old}{new}"), true, [true, true]),
        (new, true, [false, true]),
    ] {
        fs::write(&file, contents).unwrap();
        assert_eq!(authorities.reload(&[]).is_ok(), is_accepted);
        assert_eq!(cas.each_ref().map(is_trusted), trusted);
    }
}

#[test]
fn gauge_marks_retired_ca_and_forgets_dropped_certificate() {
    let registry = Registry::default();
    let watcher = FileWatcher::new(&registry);
    let ca = Ca::new("new", 3000);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, Ca::new("old", 2001).certificate.pem() + &ca.certificate.pem()).unwrap();
    let tls = crate::TlsConfig::with_file(file.path()).unwrap();
    watcher.watch_tls("ca_file", &tls);
    let site = watcher.report("sites", &[ca.issue("shop", |_| ()).into()]);
    let has = |labels: &str| registry.encode(Format::OpenMetrics).contains(labels);
    assert!(has(r#"role="ca",name="new""#));
    assert!(has(r#"role="other_ca",name="old""#));
    assert!(has(r#"role="leaf",name="shop""#));
    drop(site);
    assert!(!has("shop"));
}
