//! Concurrent futures without another copy of `FuturesOrdered`.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

/// Like [`futures_util::future::join_all`]. It polls the futures for the first time in their order.
pub fn join_all<'a, F>(futures: impl IntoIterator<Item = F>) -> BoxFuture<'a, Vec<F::Output>>
where
    F: Future<Output: Send> + Send + 'a,
{
    Box::pin(join_collected(futures.into_iter().collect()))
}

async fn join_collected<F>(futures: Vec<F>) -> Vec<F::Output>
where
    F: Future<Output: Send> + Send,
{
    let mut outputs = Vec::new();
    outputs.resize_with(futures.len(), || None);
    let mut storing = Vec::with_capacity(futures.len());
    for (future, slot) in futures.into_iter().zip(&mut outputs) {
        storing.push(future.map(|output| *slot = Some(output)).boxed());
    }
    join_boxed(storing).await;
    outputs.into_iter().map(|output| output.expect("every future has finished")).collect()
}

fn join_boxed(futures: Vec<BoxFuture<'_, ()>>) -> BoxFuture<'_, ()> {
    futures_util::future::join_all(futures).map(drop).boxed()
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn futures_that_finish_in_reverse_yield_outputs_in_order() {
        // `futures_util` changes its method above 30 futures.
        for count in [0_usize, 1, 30, 100] {
            let unfinished = &watch::Sender::new(count);
            let futures = (0..count).map(|index| async move {
                unfinished.subscribe().wait_for(|left| *left == index + 1).await.unwrap();
                unfinished.send_replace(index);
                index
            });
            assert_eq!(join_all(futures).await, Vec::from_iter(0..count));
        }
    }
}
