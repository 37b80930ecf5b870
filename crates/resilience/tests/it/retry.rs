//! The retry and circuit breaker layers around scripted services.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use resilience::breaker::{self, BreakerError, BreakerHandle, BreakerLayer, Outcome, State};
use resilience::budget::{self, BudgetHandle};
use resilience::retry::{
    AttemptNumber, Failed, Failure, Policy, REPLAY_BYTES_MAX, ReplayBody, Retrier, RetryLayer,
};
use resilience::{SystemClock, system_random};
use tower::{Layer, ServiceExt, service_fn};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AttemptError(Failure);

impl Failed for AttemptError {
    fn failure(&self) -> Failure {
        self.0
    }
}

/// The scripted behavior of the service for one attempt.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Reads the whole body and responds with this status.
    Respond(u16),
    /// Fails before reading the body.
    FailUnsent,
    /// Reads the whole body and then fails without a response.
    Disconnect,
}

/// The number of each attempt, and the body bytes that the service read in it.
type AttemptLog = Arc<Mutex<Vec<(u32, usize)>>>;

async fn run<B>(
    script: &[Step],
    request: Request<B>,
) -> (Result<u16, AttemptError>, Vec<(u32, usize)>)
where
    B: http_body::Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    let attempts = AttemptLog::default();
    let steps = Arc::new(script.to_vec());
    let log = Arc::clone(&attempts);
    let service = service_fn(move |request: Request<ReplayBody<B>>| {
        let steps = Arc::clone(&steps);
        let log = Arc::clone(&log);
        async move {
            let AttemptNumber(number) = *request.extensions().get().unwrap();
            let step = steps[(number as usize).min(steps.len() - 1)];
            let read = match step {
                Step::FailUnsent => 0,
                _ => request.into_body().collect().await.unwrap().to_bytes().len(),
            };
            log.lock().unwrap().push((number, read));
            match step {
                Step::Respond(status) => {
                    let status = StatusCode::from_u16(status).unwrap();
                    Ok(Response::builder().status(status).body(()).unwrap())
                }
                Step::FailUnsent => Err(AttemptError(Failure::NotSent)),
                Step::Disconnect => Err(AttemptError(Failure::NoResponse)),
            }
        }
    });
    let budget = BudgetHandle::new(budget::Config::default(), SystemClock);
    let layer = RetryLayer::new(Retrier::new(Policy::default(), budget), Duration::from_secs(15));
    let result = layer.layer(service).oneshot(request).await;
    let attempts = attempts.lock().unwrap().clone();
    (result.map(|response| response.status().as_u16()), attempts)
}

fn request(method: Method, bytes: usize) -> Request<Full<Bytes>> {
    Request::builder().method(method).body(Full::new(Bytes::from(vec![b'x'; bytes]))).unwrap()
}

#[tokio::test(start_paused = true)]
async fn retry_replays_whole_body() {
    let (result, attempts) =
        run(&[Step::Disconnect, Step::Respond(200)], request(Method::PUT, 1000)).await;
    assert_eq!(result, Ok(200));
    assert_eq!(attempts, [(0, 1000), (1, 1000)]);
}

#[tokio::test(start_paused = true)]
async fn last_response_is_returned_when_retries_are_exhausted() {
    let (result, attempts) = run(&[Step::Respond(503)], request(Method::GET, 0)).await;
    assert_eq!(result, Ok(503));
    assert_eq!(attempts.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn non_idempotent_request_is_retried_only_if_unsent() {
    let (result, attempts) =
        run(&[Step::FailUnsent, Step::Respond(200)], request(Method::POST, 10)).await;
    assert_eq!((result, attempts), (Ok(200), vec![(0, 0), (1, 10)]));
    let (result, attempts) =
        run(&[Step::Disconnect, Step::Respond(200)], request(Method::POST, 10)).await;
    assert_eq!((result, attempts.len()), (Err(AttemptError(Failure::NoResponse)), 1));
    let (result, attempts) = run(&[Step::Respond(503)], request(Method::POST, 10)).await;
    assert_eq!((result, attempts.len()), (Ok(503), 1));
}

#[tokio::test(start_paused = true)]
async fn body_above_replay_limit_is_not_retried() {
    let big = request(Method::PUT, REPLAY_BYTES_MAX + 1);
    let (result, attempts) = run(&[Step::Disconnect, Step::Respond(200)], big).await;
    assert_eq!(result, Err(AttemptError(Failure::NoResponse)));
    assert_eq!(attempts, [(0, REPLAY_BYTES_MAX + 1)]);
}

#[tokio::test(start_paused = true)]
async fn response_before_body_is_read_is_not_retried() {
    let frames = (0..3).map(|_| Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"part"))));
    let body = StreamBody::new(futures_util::stream::iter(frames));
    let request = Request::builder().method(Method::PUT).body(body).unwrap();
    let early = service_fn(|_: Request<ReplayBody<_>>| async {
        Ok::<_, AttemptError>(Response::builder().status(503).body(()).unwrap())
    });
    let budget = BudgetHandle::new(budget::Config::default(), SystemClock);
    let retrier = Retrier::new(Policy::default(), budget.clone());
    let layer = RetryLayer::new(retrier, Duration::from_secs(15));
    let response = layer.layer(early).oneshot(request).await.unwrap();
    assert_eq!(response.status(), 503);
    // The floor is 3 retries per second, so none has been used.
    assert!((0..3).all(|_| budget.try_take()));
}

#[tokio::test(start_paused = true)]
async fn retries_of_all_callers_share_one_budget() {
    let config = budget::Config { permille: 100, floor_per_second: 0 };
    let retrier = Retrier::with(
        Policy::default(),
        BudgetHandle::new(config, SystemClock),
        SystemClock,
        system_random,
    );
    let attempts = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&attempts);
    let failing = service_fn(move |_: Request<ReplayBody<Full<Bytes>>>| {
        *counted.lock().unwrap() += 1;
        async { Err::<Response<()>, _>(AttemptError(Failure::NotSent)) }
    });
    let service = RetryLayer::new(retrier, Duration::from_secs(15)).layer(failing);
    for _ in 0..100 {
        service.clone().oneshot(request(Method::GET, 0)).await.unwrap_err();
    }
    let attempts = *attempts.lock().unwrap();
    assert!((105..=110).contains(&attempts), "{attempts} attempts of 100 requests");
}

#[tokio::test(start_paused = true)]
async fn open_breaker_rejects_without_calling_service() {
    let handle = BreakerHandle::new(breaker::Config::default());
    let layer = BreakerLayer::new(handle.clone(), |result: &Result<(), ()>| match result {
        Ok(()) => Outcome::Success,
        Err(()) => Outcome::Failure,
    });
    let service =
        layer.layer(service_fn(|succeeds: bool| async move { succeeds.then_some(()).ok_or(()) }));
    for _ in 0..5 {
        let failed = service.clone().oneshot(false).await;
        assert!(matches!(failed, Err(BreakerError::Inner(()))));
    }
    assert!(matches!(service.clone().oneshot(true).await, Err(BreakerError::Rejected(_))));
    tokio::time::advance(Duration::from_secs(2)).await;
    // A cancelled probe does not block the next one.
    drop(handle.try_admit().unwrap());
    assert!(service.clone().oneshot(true).await.is_ok());
    assert_eq!(handle.state(), State::Ramping);
}
