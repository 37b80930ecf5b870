//! The sampler setting, and its translation to the SDK's samplers.

use std::fmt;

use opentelemetry::Context;
use opentelemetry::trace::{SpanKind, TraceContextExt as _, TraceFlags, TraceState};
use opentelemetry_sdk::trace::{Sampler as SdkSampler, SamplingDecision, ShouldSample as _};

use super::{TraceContext, TraceId};

/// `OTEL_TRACES_SAMPLER` with its argument.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sampler {
    /// Follow the caller's decision where there is a caller.
    pub parent_based: bool,
    /// Share of the other traces that are recorded, 0 to 1.
    pub ratio: f64,
}

impl Sampler {
    /// Parses a sampler name of the OpenTelemetry specification. `None` if it is not supported.
    #[must_use]
    pub fn parse(name: &str, argument: f64) -> Option<Self> {
        let (parent_based, ratio) = match name {
            "always_on" => (false, 1.0),
            "always_off" => (false, 0.0),
            "traceidratio" => (false, argument),
            "parentbased_always_on" => (true, 1.0),
            "parentbased_always_off" => (true, 0.0),
            "parentbased_traceidratio" => (true, argument),
            _ => return None,
        };
        Some(Self { parent_based, ratio })
    }

    /// Returns true if a span with this parent in this trace is sampled.
    #[must_use]
    pub fn decide(self, parent: Option<TraceContext>, trace_id: TraceId) -> bool {
        samples(&self.to_sdk(), parent, trace_id)
    }

    pub(super) fn to_sdk(self) -> SdkSampler {
        let root = SdkSampler::TraceIdRatioBased(self.ratio);
        if self.parent_based { SdkSampler::ParentBased(Box::new(root)) } else { root }
    }
}

/// Calls the SDK's sampler. None of the supported samplers reads a span's name or attributes.
pub(super) fn samples(
    sampler: &SdkSampler,
    parent: Option<TraceContext>,
    trace_id: TraceId,
) -> bool {
    let parent = parent.map(|parent| {
        let parent = parent.to_sdk(TraceFlags::default(), TraceState::NONE, true);
        Context::new().with_remote_span_context(parent)
    });
    let kind = SpanKind::Internal;
    let result = sampler.should_sample(parent.as_ref(), trace_id.to_sdk(), "", &kind, &[], &[]);
    result.decision == SamplingDecision::RecordAndSample
}

impl fmt::Display for Sampler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = if self.parent_based { "parentbased_" } else { "" };
        write!(f, "{prefix}traceidratio={}", self.ratio)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_based_sampler_follows_caller() {
        let sampler = Sampler { parent_based: true, ratio: 0.0 };
        let sampled = TraceContext { sampled: true, ..TraceContext::random() };
        assert!(sampler.decide(Some(sampled), sampled.trace_id));
        assert!(!sampler.decide(None, sampled.trace_id));
        let sampler = Sampler { parent_based: true, ratio: 1.0 };
        let unsampled = TraceContext::random();
        assert!(!sampler.decide(Some(unsampled), unsampled.trace_id));
        assert!(sampler.decide(None, unsampled.trace_id));
    }

    #[test]
    fn ratio_sampler_samples_expected_fraction() {
        let sampler = Sampler { parent_based: false, ratio: 0.25 };
        let step = u64::MAX / 1000;
        let ids = (0..1000_u64).map(|i| TraceId(u128::from(i * step).to_be_bytes()));
        let taken = ids.filter(|id| sampler.decide(None, *id)).count();
        assert!((249..=251).contains(&taken), "{taken}");
    }
}
