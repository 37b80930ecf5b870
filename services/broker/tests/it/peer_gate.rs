//! A door before a broker's peer listener that can be held shut: whoever comes in is heard by
//! nobody, and connections stay as they are. So a broker looks that hangs or is cut off.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(crate) struct Door {
    shut: watch::Sender<bool>,
    _keeper: JoinSet<()>,
}

impl Door {
    pub(crate) async fn open(at: SocketAddr, to: SocketAddr) -> Self {
        let listener = TcpListener::bind(at).await.unwrap();
        let shut = watch::Sender::new(false);
        let seen = shut.subscribe();
        let mut keeper = JoinSet::new();
        keeper.spawn(async move {
            let mut guests = JoinSet::new();
            while let Ok((outside, _)) = listener.accept().await {
                guests.spawn(let_in(outside, to, seen.clone()));
            }
        });
        Self { shut, _keeper: keeper }
    }

    pub(crate) fn shut(&self) {
        self.shut.send_replace(true);
    }
}

/// Ends with either side, and with it both connections.
async fn let_in(outside: TcpStream, to: SocketAddr, shut: watch::Receiver<bool>) {
    let Ok(inside) = TcpStream::connect(to).await else { return };
    let (outside, inside) = (outside.into_split(), inside.into_split());
    tokio::select! {
        () = pass(outside.0, inside.1, shut.clone()) => (),
        () = pass(inside.0, outside.1, shut) => (),
    }
}

async fn pass(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut shut: watch::Receiver<bool>) {
    let mut bytes = vec![0; 64 << 10];
    while let Ok(read @ 1..) = from.read(&mut bytes).await {
        if shut.wait_for(|shut| !shut).await.is_err() || to.write_all(&bytes[..read]).await.is_err()
        {
            return;
        }
    }
}
