//! The paths of the gRPC methods.

macro_rules! methods {
    ($($service:literal { $($name:ident = $method:literal,)* })*) => {$($(
        #[doc = concat!("`", $service, "/", $method, "`")]
        pub const $name: &str = concat!("/", $service, "/", $method);
    )*)*};
}

methods! {
    "etcdserverpb.KV" {
        RANGE = "Range",
        PUT = "Put",
        DELETE_RANGE = "DeleteRange",
        TXN = "Txn",
        COMPACT = "Compact",
    }
    "etcdserverpb.Watch" {
        WATCH = "Watch",
    }
    "etcdserverpb.Lease" {
        LEASE_GRANT = "LeaseGrant",
        LEASE_REVOKE = "LeaseRevoke",
        LEASE_KEEP_ALIVE = "LeaseKeepAlive",
        LEASE_TIME_TO_LIVE = "LeaseTimeToLive",
        LEASE_LEASES = "LeaseLeases",
    }
    "etcdserverpb.Cluster" {
        MEMBER_ADD = "MemberAdd",
        MEMBER_REMOVE = "MemberRemove",
        MEMBER_UPDATE = "MemberUpdate",
        MEMBER_LIST = "MemberList",
        MEMBER_PROMOTE = "MemberPromote",
    }
    "etcdserverpb.Maintenance" {
        ALARM = "Alarm",
        STATUS = "Status",
        DEFRAGMENT = "Defragment",
        HASH = "Hash",
        HASH_KV = "HashKV",
        SNAPSHOT = "Snapshot",
        MOVE_LEADER = "MoveLeader",
        DOWNGRADE = "Downgrade",
    }
    "etcdserverpb.Auth" {
        AUTH_ENABLE = "AuthEnable",
        AUTH_DISABLE = "AuthDisable",
        AUTH_STATUS = "AuthStatus",
        AUTHENTICATE = "Authenticate",
        USER_ADD = "UserAdd",
        USER_GET = "UserGet",
        USER_LIST = "UserList",
        USER_DELETE = "UserDelete",
        USER_CHANGE_PASSWORD = "UserChangePassword",
        USER_GRANT_ROLE = "UserGrantRole",
        USER_REVOKE_ROLE = "UserRevokeRole",
        ROLE_ADD = "RoleAdd",
        ROLE_GET = "RoleGet",
        ROLE_LIST = "RoleList",
        ROLE_DELETE = "RoleDelete",
        ROLE_GRANT_PERMISSION = "RoleGrantPermission",
        ROLE_REVOKE_PERMISSION = "RoleRevokePermission",
    }
    "v3lockpb.Lock" {
        LOCK = "Lock",
        UNLOCK = "Unlock",
    }
    "v3electionpb.Election" {
        CAMPAIGN = "Campaign",
        PROCLAIM = "Proclaim",
        LEADER = "Leader",
        OBSERVE = "Observe",
        RESIGN = "Resign",
    }
    "grpc.health.v1.Health" {
        HEALTH_CHECK = "Check",
        HEALTH_WATCH = "Watch",
    }
}
