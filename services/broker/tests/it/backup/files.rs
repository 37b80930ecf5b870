//! Files and directories that `restore` rejects, and callers that may not take a backup.

use broker::Config;
use reqwest::Method;
use sha2::{Digest as _, Sha256};

use super::content::FIXTURE;
use super::{SNAPSHOT, restore_into};
use crate::server::Broker;

fn flipped(at: usize) -> Vec<u8> {
    let mut backup = FIXTURE.to_vec();
    backup[at] ^= 1;
    backup
}

#[test]
fn invalid_backup_is_rejected_and_leaves_nothing() {
    let len = FIXTURE.len();
    let cases = [
        (Vec::new(), "truncated"),
        (FIXTURE[..20].to_vec(), "truncated"),
        (FIXTURE[..len / 2].to_vec(), "truncated"),
        (FIXTURE[..len - 1].to_vec(), "truncated"),
        (flipped(25), "SHA-256 mismatch"),
        (flipped(len - 37), "record checksum mismatch"),
        ([FIXTURE, b"x"].concat(), "data follows the checksum"),
        (b"QTBROKR2\n{}\n".to_vec(), "newer format"),
        (b"QTCOORD1 and a store".to_vec(), "quartet-coordinator restore"),
        (br#"{"algorithm":"xxh3"}"#.to_vec(), "quartet-replica restore"),
        (br#"{"status":503}"#.to_vec(), "not a broker backup"),
    ];
    let root = tempfile::tempdir().unwrap();
    for (backup, expected) in cases {
        let error = restore_into(&backup, &root.path().join("new")).unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
        assert_eq!(root.path().read_dir().unwrap().count(), 0, "{expected}");
    }
}

#[test]
fn restore_accepts_empty_volume_and_rejects_used_directory() {
    let volume = tempfile::tempdir().unwrap();
    std::fs::create_dir(volume.path().join("lost+found")).unwrap();
    let report = restore_into(FIXTURE, volume.path()).unwrap();
    assert!(report.contains("restored 2 topics and 3 queues"), "{report}");
    let identity = std::fs::read(volume.path().join("node.json")).unwrap();
    restore_into(FIXTURE, volume.path()).unwrap_err();
    assert_eq!(std::fs::read(volume.path().join("node.json")).unwrap(), identity);
}

#[tokio::test]
async fn backup_requires_admin_role() {
    let entry = |role: &str| {
        let digest: String =
            Sha256::digest(role).iter().map(|byte| format!("{byte:02x}")).collect();
        format!("[[token]]\nname = \"{role}\"\nsha256 = \"{digest}\"\nroles = [\"{role}\"]\n")
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), entry("admin") + &entry("read")).unwrap();
    let mut config = Config::default();
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    let broker = Broker::start_with(config).await;
    for (token, status) in [("admin", 200), ("read", 403), ("unknown", 401)] {
        let response = broker.request(Method::GET, SNAPSHOT).bearer_auth(token).send().await;
        assert_eq!(response.unwrap().status(), status, "{token}");
    }
    broker.stop().await;
}
