//! The connection behaviour that every TCP listener shares, checked against the real services.
//!
//! A new protocol adds its description to `protocols` and one line to the end of this file.

mod checks;
mod client;
mod protocols;
mod server;

/// Declares one test for each of the named checks.
macro_rules! tests {
    ($protocol:ident: $($check:ident),+) => {
        $(
            #[tokio::test]
            async fn $check() {
                super::checks::$check(&super::protocols::$protocol).await;
            }
        )+
    };
}

/// Declares the tests of one optional feature of a protocol.
macro_rules! feature_tests {
    ($protocol:ident, tls) => {
        tests!($protocol: tls_errors_are_reported_and_valid_handshake_is_served);
    };
    ($protocol:ident, login) => {
        tests!($protocol: client_that_never_logs_in_is_closed, revoked_token_closes_connection);
    };
    ($protocol:ident, idle_timeout) => {
        tests!($protocol: idle_client_is_closed);
    };
    ($protocol:ident, stays_idle) => {
        tests!($protocol: idle_client_outlasts_timeouts);
    };
}

/// Declares a module with the tests that apply to every protocol, and with those of its features.
macro_rules! suite {
    ($module:ident, $protocol:ident, [$($feature:ident),*]) => {
        mod $module {
            tests!($protocol:
                pipelined_requests_get_replies_in_order,
                oversized_and_malformed_requests_close_only_their_connection,
                incomplete_request_times_out,
                client_that_does_not_read_is_closed,
                vanished_idle_client_frees_its_slot,
                vanished_client_with_unacknowledged_reply_frees_its_slot,
                connection_beyond_total_limit_waits_for_free_slot,
                connection_beyond_address_limit_is_rejected,
                drain_closes_connections_without_waiting_for_clients
            );
            $(feature_tests!($protocol, $feature);)*
        }
    };
}

suite!(http, HTTP, [tls, idle_timeout]);
suite!(peer, PEER_HTTP, [idle_timeout]);
suite!(dns, DNS, [idle_timeout]);
suite!(kafka, KAFKA, [tls, login, stays_idle]);
suite!(amqp, AMQP, [tls, login, stays_idle]);
suite!(nats, NATS, [tls, login, stays_idle]);
suite!(redis, REDIS, [tls, login, stays_idle]);

#[tokio::test]
async fn nats_tls_handshake_can_precede_info() {
    checks::check_tls(&protocols::NATS_TLS_FIRST, &["nats.tls_handshake_first = true"]).await;
}
