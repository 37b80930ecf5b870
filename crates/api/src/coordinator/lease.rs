//! `/v1/leases`: leases, which delete their keys on expiry.

use std::{fmt, num::ParseIntError, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::Text;

/// Lease ID: a 64-bit integer as a decimal string. Requests may also use a JSON number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, utoipa::ToSchema)]
#[schema(value_type = String, example = "4503599627370497")]
pub struct LeaseId(pub i64);

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for LeaseId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

impl Serialize for LeaseId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for LeaseId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl de::Visitor<'_> for Visitor {
            type Value = LeaseId;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a lease ID as a decimal string or an integer")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<LeaseId, E> {
                text.parse().map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
            }

            fn visit_i64<E: de::Error>(self, id: i64) -> Result<LeaseId, E> {
                Ok(LeaseId(id))
            }

            fn visit_u64<E: de::Error>(self, id: u64) -> Result<LeaseId, E> {
                i64::try_from(id)
                    .map(LeaseId)
                    .map_err(|_| E::invalid_value(de::Unexpected::Unsigned(id), &self))
            }
        }

        deserializer.deserialize_any(Visitor)
    }
}

/// Request to grant a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"ttl_seconds": 60}))]
pub struct LeaseGrantRequest {
    /// Time to live in seconds, 1 to 9,000,000,000. The lease expires this long after its last
    /// keepalive.
    pub ttl_seconds: u64,
    /// ID for the new lease; must not be 0. By default the server chooses one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<LeaseId>,
}

/// A lease. Its keys are deleted when it expires or is revoked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Lease {
    /// Lease ID.
    pub id: LeaseId,
    /// Granted time to live in seconds. Each keepalive resets the remaining time to this value.
    pub ttl_seconds: u64,
    /// Seconds until the lease expires, rounded down.
    pub remaining_seconds: u64,
    /// Keys attached to the lease. Returned only by `GET /v1/leases/{id}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<Text>>,
}

/// All leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LeaseList {
    /// The leases, ordered by expiry time, or by ID in a page.
    pub leases: Vec<Lease>,
}

/// Result of revoking a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LeaseRevoked {
    /// Revision of the store after the attached keys were deleted.
    pub revision: u64,
    /// Number of keys deleted.
    pub deleted: u64,
}
