//! A TCP proxy that holds the first request with which `migrate` verifies the keys. By then the
//! snapshot is taken and the copy is written.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

/// The start of a Range request for all keys. A one-byte limit and the revision field follow.
const ALL_KEYS: &[u8] = b"\x0a\x01\x00\x12\x01\x00\x18";

/// Forwards the held request. With `Some`, the proxy first replaces its revision.
pub(super) type Resume = oneshot::Sender<Option<u8>>;

/// Returns the URL of a proxy for one connection, and a receiver for the held request.
#[expect(clippy::disallowed_methods, reason = "the tasks end with the test's runtime")]
pub(super) async fn start(etcd_url: &str) -> (String, oneshot::Receiver<Resume>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let etcd = TcpStream::connect(etcd_url.trim_start_matches("http://")).await.unwrap();
    let (held, receiver) = oneshot::channel();
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
        let (mut from_etcd, mut to_etcd) = etcd.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_etcd, &mut to_client).await });
        let mut held = Some(held);
        let mut bytes = Vec::with_capacity(1 << 16);
        while from_client.read_buf(&mut bytes).await? > 0 {
            if let Some(at) = bytes.windows(ALL_KEYS.len()).position(|part| part == ALL_KEYS)
                && let Some(held) = held.take()
            {
                let (resume, resumed) = oneshot::channel();
                held.send(resume).unwrap();
                if let Ok(Some(revision)) = resumed.await {
                    bytes[at + ALL_KEYS.len() + 2] = revision;
                }
            }
            to_etcd.write_all(&std::mem::take(&mut bytes)).await?;
            bytes.reserve(1 << 16);
        }
        std::io::Result::Ok(())
    });
    (url, receiver)
}
