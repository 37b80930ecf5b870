//! The values of `store.eviction_policy`, which are those of Redis's `maxmemory-policy`.

use serde::{Deserialize, Serialize};

/// The keys that the primary may evict, and their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) enum EvictionPolicy {
    VolatileTtl,
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    AllKeysLru,
    AllKeysLfu,
    AllKeysRandom,
    NoEviction,
}

impl EvictionPolicy {
    const ALL: [Self; 8] = [
        Self::VolatileTtl,
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::AllKeysLru,
        Self::AllKeysLfu,
        Self::AllKeysRandom,
        Self::NoEviction,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::VolatileTtl => "volatile-ttl",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileRandom => "volatile-random",
            Self::AllKeysLru => "allkeys-lru",
            Self::AllKeysLfu => "allkeys-lfu",
            Self::AllKeysRandom => "allkeys-random",
            Self::NoEviction => "noeviction",
        }
    }

    pub(crate) const fn evicts_keys_without_ttl(self) -> bool {
        matches!(self, Self::AllKeysLru | Self::AllKeysLfu | Self::AllKeysRandom)
    }

    pub(crate) const fn is_lru(self) -> bool {
        matches!(self, Self::VolatileLru | Self::AllKeysLru)
    }

    pub(crate) const fn is_lfu(self) -> bool {
        matches!(self, Self::VolatileLfu | Self::AllKeysLfu)
    }

    pub(crate) const fn ranks_by_use(self) -> bool {
        self.is_lru() || self.is_lfu()
    }

    pub(crate) const fn is_random(self) -> bool {
        matches!(self, Self::VolatileRandom | Self::AllKeysRandom)
    }
}

impl TryFrom<String> for EvictionPolicy {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let name = text.trim().to_ascii_lowercase();
        Self::ALL.into_iter().find(|policy| policy.name() == name).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("the eviction policy {text:?} is not supported; use one of {names}")
        })
    }
}

impl From<EvictionPolicy> for String {
    fn from(policy: EvictionPolicy) -> Self {
        policy.name().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_ignores_case_and_spaces_and_error_names_alternative() {
        let parse = |text: &str| EvictionPolicy::try_from(text.to_owned());
        assert_eq!(parse(" AllKeys-LRU\r\n"), Ok(EvictionPolicy::AllKeysLru));
        assert_eq!(parse("volatile-lfu"), Ok(EvictionPolicy::VolatileLfu));
        assert!(parse("lru").unwrap_err().contains("one of volatile-ttl, "));
    }
}
