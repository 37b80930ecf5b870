//! Listeners whose protocol is not HTTP. The service gets each connection after the TLS handshake.

use tokio::net::TcpListener;
use tokio_util::either::Either;
use tokio_util::task::TaskTracker;

use super::{Settings, Shutdown};
use crate::connection_limit::ConnectionLimit;
use crate::raw_handler::{RawConnection, RawHandler};

/// Spawns the accept loop. It closes a connection that is over the limit or arrives during startup.
pub(crate) fn spawn(
    tasks: &TaskTracker,
    listener: TcpListener,
    handler: RawHandler,
    Settings { limits, tls, .. }: Settings,
    shutdown: Shutdown,
) {
    let (limit, handshake_timeout) =
        (ConnectionLimit::for_clients(&limits), limits.header_timeout());
    tasks.spawn(async move {
        while let Some(accepted) =
            shutdown.graceful.run_until_cancelled(limit.accept(&listener)).await
        {
            let (stream, peer, Some(permit)) = accepted else { continue };
            let (handler, tls, graceful) =
                (handler.clone(), tls.clone(), shutdown.graceful.clone());
            let serve = async move {
                let (serve, _permit) = (handler.0.get()?, permit);
                let local = stream.local_addr().ok()?;
                let _ = stream.set_nodelay(true);
                let transport = match tls {
                    None => Either::Left(stream),
                    Some(tls) => {
                        let handshake = tokio::time::timeout(handshake_timeout, tls.accept(stream));
                        graceful.run_until_cancelled(Box::pin(handshake)).await?.ok()?.ok()?.ok()?
                    }
                };
                serve(RawConnection { stream: Box::new(transport), peer, local }).await;
                Some(())
            };
            shutdown.connections.spawn(shutdown.abort.clone().run_until_cancelled_owned(serve));
        }
    });
}
