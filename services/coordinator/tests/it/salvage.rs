//! The exit status of `salvage`.

use std::path::Path;

use crate::process;
use crate::server::Server;

fn salvage(server: &Server, to: &Path, flags: &[&str]) -> (Option<i32>, String) {
    let mut command = process::command(server.dir());
    let output = command.args(["salvage", "--data-dir", ".", "--to"]).arg(to).args(flags).output();
    let output = output.unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test]
async fn salvage_that_loses_data_needs_flag() {
    let mut server = Server::start().await;
    server.put("/v1/kv/lost", "to be corrupted").await;
    server.put("/v1/kv/kept", "v").await;
    server.drain().await;
    let dir = tempfile::tempdir().unwrap();
    let (status, report) = salvage(&server, &dir.path().join("intact"), &[]);
    assert_eq!((status, report.contains("lost: nothing")), (Some(0), true), "{report}");

    let segment = server.dir().join("wal/0000000000000001.wal");
    let mut bytes = std::fs::read(&segment).unwrap();
    let at = bytes.windows(9).position(|window| window == b"corrupted").unwrap();
    bytes[at] = b'?';
    std::fs::write(segment, bytes).unwrap();
    let new = dir.path().join("new");
    for (flags, expected) in [(&[][..], 3), (&["--allow-incomplete"], 0)] {
        let (status, report) = salvage(&server, &new, flags);
        assert!(report.contains("key \"lost\""), "{report}");
        assert_eq!((status, new.exists()), (Some(expected), expected == 0));
    }
    server.restart_in(new).await;
    assert_eq!(server.get("/v1/kv/kept").await.text(), "v");
}
