//! The channels of Sentinel's events, on which only the node itself publishes.
//!
//! Other names that start with a sign, such as a phone number, are ordinary channels.

use std::sync::LazyLock;

use crate::glob;

/// The events of Redis 7.2's Sentinel, and the spellings without a sign that its manual or Lettuce use.
const CHANNELS: &str = "__sentinel__:hello \
    +config-update-from +convert-to-slave +elected-leader +failover-detected +failover-end \
    +failover-end-for-timeout +failover-state-reconf-slaves +failover-state-select-slave \
    +failover-state-send-slaveof-noone +failover-state-wait-promotion +fix-slave-config +monitor \
    +new-epoch +odown +promoted-slave +reboot +redirect-to-master +reset-master +role-change \
    +script-child +sdown +selected-slave +sentinel +sentinel-address-switch +sentinel-address-update \
    +sentinel-invalid-addr +set +slave +slave-reconf-done +slave-reconf-inprog +slave-reconf-sent \
    +slave-reconf-sent-be +switch-master +tilt +try-failover +vote-for-leader \
    -cmd-link-reconnection -dup-sentinel -failover-abort-no-good-slave -failover-abort-not-elected \
    -failover-abort-slave-timeout -monitor -odown -pubsub-link-reconnection -role-change \
    -script-child -script-error -script-timeout -sdown -slave-reconf-sent-timeout -tilt \
    failover-end failover-end-for-timeout failover-state-send-slaveof-noone fix-slave-config \
    no-good-slave selected-slave";

static SORTED: LazyLock<Vec<&[u8]>> = LazyLock::new(|| {
    let mut channels: Vec<_> = CHANNELS.split(' ').map(str::as_bytes).collect();
    channels.sort_unstable();
    channels
});

/// Returns whether `channel` belongs to Sentinel.
pub(crate) fn contains(channel: &[u8]) -> bool {
    SORTED.binary_search(&channel).is_ok()
}

/// Returns whether `pattern` matches an event of Sentinel. An application's pattern, such as `f*`, can
/// happen to match a spelling without a sign, so those do not count.
pub(crate) fn is_matched_by(pattern: &[u8]) -> bool {
    let mut events = SORTED.iter().filter(|channel| matches!(channel, [b'+' | b'-', ..]));
    events.any(|event| glob::matches(pattern, event))
}
