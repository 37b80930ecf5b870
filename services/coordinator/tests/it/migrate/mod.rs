//! The `migrate` command. The tests of a live source need the `etcd` binary (Debian:
//! `etcd-server`), and print a notice when they are skipped.

mod failures;
mod live;
mod verification_proxy;

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::cluster_fixture::send;
use crate::process;

/// An etcd at revision 50 with 44 keys, one lease, and the user `alice` with access to `key/`.
const SNAPSHOT: &[u8] = include_bytes!("../../fixtures/etcd-3.7.3.snapshot");

/// Returns a coordinator command with these space-separated arguments.
fn command(dir: &Path, arguments: &str) -> Command {
    let mut command = process::command(dir);
    command.args(arguments.split(' '));
    command
}

/// Runs a command, and returns its stderr as the success or the error.
async fn run(command: Command) -> Result<String, String> {
    let output = tokio::process::Command::from(command).output().await.unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    if output.status.success() { Ok(stderr) } else { Err(stderr) }
}

async fn migrate(dir: &Path, arguments: &str) -> Result<String, String> {
    run(command(dir, &format!("migrate {arguments}"))).await
}

/// Makes a successful `/v3` call to etcd or a coordinator, and returns the response without its
/// header.
async fn v3(url: &str, token: &str, path: &str, body: Value) -> Value {
    let mut request = reqwest::Client::new().post(format!("{url}/v3/{path}"));
    if !token.is_empty() {
        request = request.header("authorization", token);
    }
    let (status, text) = send(request.body(body.to_string())).await;
    assert_eq!(status, 200, "{path}: {text}");
    let mut response: Value = serde_json::from_str(&text).unwrap();
    response.as_object_mut().unwrap().remove("header");
    response
}

/// Returns a token. The password of each user is its name followed by `-password`.
async fn login(url: &str, user: &str) -> String {
    let request = serde_json::json!({ "name": user, "password": format!("{user}-password") });
    v3(url, "", "auth/authenticate", request).await["token"].as_str().unwrap().to_owned()
}

/// Returns the sorted names in a directory.
fn entries(dir: &Path) -> Vec<String> {
    let names = dir.read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string());
    let mut names: Vec<_> = names.map(Result::unwrap).collect();
    names.sort();
    names
}
