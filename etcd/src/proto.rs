//! The messages of etcd's v3 API, under etcd's names and field numbers.
//!
//! They are declared by hand, so building needs no `protoc`. [etcd's API reference] describes the fields. An
//! enumeration field is an `i32` with a typed accessor of the same name, as is usual with prost.
//!
//! [etcd's API reference]: https://etcd.io/docs/v3.5/learning/api/
#![allow(missing_docs, reason = "etcd documents the fields")]

#[macro_use]
mod declare;
pub(crate) mod health;
pub(crate) mod json;
pub mod path;

use std::fmt;

use bytes::Bytes;

// Keys.
messages! {
    /// The responding member and the store's revision.
    ResponseHeader {
        1 cluster_id: u64 [uint64],
        2 member_id: u64 [uint64],
        3 revision: i64 [int64],
        4 raft_term: u64 [uint64],
    }
    /// One version of a key.
    KeyValue {
        1 key: Bytes [bytes = "bytes"],
        2 create_revision: i64 [int64],
        3 mod_revision: i64 [int64],
        4 version: i64 [int64],
        5 value: Bytes [bytes = "bytes"],
        6 lease: i64 [int64],
    }
    /// A change of one key.
    Event {
        1 r#type "type": i32 [enumeration = "event::EventType"] as event::EventType,
        2 kv: Option<KeyValue> [message, optional],
        3 prev_kv: Option<KeyValue> [message, optional],
    }
    /// Reads a key, or the keys from `key` up to but excluding `range_end`.
    RangeRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 limit: i64 [int64],
        4 revision: i64 [int64],
        5 sort_order: i32 [enumeration = "range_request::SortOrder"] as range_request::SortOrder,
        6 sort_target: i32 [enumeration = "range_request::SortTarget"] as range_request::SortTarget,
        7 serializable: bool [bool],
        8 keys_only: bool [bool],
        9 count_only: bool [bool],
        10 min_mod_revision: i64 [int64],
        11 max_mod_revision: i64 [int64],
        12 min_create_revision: i64 [int64],
        13 max_create_revision: i64 [int64],
    }
    /// The keys that were read. `count` ignores the limit.
    RangeResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 kvs: Vec<KeyValue> [message, repeated],
        3 more: bool [bool],
        4 count: i64 [int64],
    }
    /// Writes a key.
    PutRequest {
        1 key: Bytes [bytes = "bytes"],
        2 value: Bytes [bytes = "bytes"],
        3 lease: i64 [int64],
        4 prev_kv: bool [bool],
        5 ignore_value: bool [bool],
        6 ignore_lease: bool [bool],
    }
    /// The result of a put.
    PutResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 prev_kv: Option<KeyValue> [message, optional],
    }
    /// Deletes a key or a range of keys.
    DeleteRangeRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 prev_kv: bool [bool],
    }
    /// The result of a deletion.
    DeleteRangeResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 deleted: i64 [int64],
        3 prev_kvs: Vec<KeyValue> [message, repeated],
    }
    /// One operation of a transaction.
    RequestOp {} + oneof request: request_op::Request ["request_op::Request", "1, 2, 3, 4"]
    /// The result of one operation of a transaction.
    ResponseOp {} + oneof response: response_op::Response ["response_op::Response", "1, 2, 3, 4"]
    /// A condition on a key, or on every key of a range.
    Compare {
        1 result: i32 [enumeration = "compare::CompareResult"] as compare::CompareResult,
        2 target: i32 [enumeration = "compare::CompareTarget"] as compare::CompareTarget,
        3 key: Bytes [bytes = "bytes"],
        64 range_end: Bytes [bytes = "bytes"],
    } + oneof target_union: compare::TargetUnion ["compare::TargetUnion", "4, 5, 6, 7, 8"]
    /// Atomically runs `success` if all comparisons hold, and `failure` otherwise.
    TxnRequest {
        1 compare: Vec<Compare> [message, repeated],
        2 success: Vec<RequestOp> [message, repeated],
        3 failure: Vec<RequestOp> [message, repeated],
    }
    /// The results of the branch that ran.
    TxnResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 succeeded: bool [bool],
        3 responses: Vec<ResponseOp> [message, repeated],
    }
    /// Discards the history before a revision.
    CompactionRequest {
        1 revision: i64 [int64],
        2 physical: bool [bool],
    }
    /// The result of a compaction.
    CompactionResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
}

// Watches.
messages! {
    /// A client's message on a watch stream.
    WatchRequest {} + oneof request_union: watch_request::RequestUnion ["watch_request::RequestUnion", "1, 2, 3"]
    /// Adds a watch to the stream.
    WatchCreateRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 start_revision: i64 [int64],
        4 progress_notify: bool [bool],
        5 filters: Vec<i32> [enumeration = "watch_create_request::FilterType", repeated]
            as watch_create_request::FilterType,
        6 prev_kv: bool [bool],
        7 watch_id: i64 [int64],
        8 fragment: bool [bool],
    }
    /// Removes a watch from the stream.
    WatchCancelRequest {
        1 watch_id: i64 [int64],
    }
    /// Asks for the revision up to which the stream has sent all events.
    WatchProgressRequest {}
    /// Events, progress, or the creation or cancellation of a watch.
    WatchResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 watch_id: i64 [int64],
        3 created: bool [bool],
        4 canceled: bool [bool],
        5 compact_revision: i64 [int64],
        6 cancel_reason: String [string],
        7 fragment: bool [bool],
        11 events: Vec<Event> [message, repeated],
    }
}

// Leases.
messages! {
    /// Creates a lease of `ttl` seconds. With ID 0 the server chooses the ID.
    LeaseGrantRequest {
        1 ttl "TTL": i64 [int64],
        2 id "ID": i64 [int64],
    }
    /// The granted lease.
    LeaseGrantResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id "ID": i64 [int64],
        3 ttl "TTL": i64 [int64],
        4 error: String [string],
    }
    /// Ends a lease and deletes its keys.
    LeaseRevokeRequest {
        1 id "ID": i64 [int64],
    }
    /// The result of a revocation.
    LeaseRevokeResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
    /// Renews a lease.
    LeaseKeepAliveRequest {
        1 id "ID": i64 [int64],
    }
    /// The renewed TTL, which is 0 if the lease does not exist.
    LeaseKeepAliveResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id "ID": i64 [int64],
        3 ttl "TTL": i64 [int64],
    }
    /// Reads a lease, and optionally its keys.
    LeaseTimeToLiveRequest {
        1 id "ID": i64 [int64],
        2 keys: bool [bool],
    }
    /// The remaining TTL, which is -1 if the lease does not exist.
    LeaseTimeToLiveResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id "ID": i64 [int64],
        3 ttl "TTL": i64 [int64],
        4 granted_ttl "grantedTTL": i64 [int64],
        5 keys: Vec<Bytes> [bytes = "bytes", repeated],
    }
    /// Lists all leases.
    LeaseLeasesRequest {}
    /// One listed lease.
    LeaseStatus {
        1 id "ID": i64 [int64],
    }
    /// All leases.
    LeaseLeasesResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 leases: Vec<LeaseStatus> [message, repeated],
    }
}

// Cluster, maintenance and authentication.
messages! {
    /// One node of the group.
    Member {
        1 id "ID": u64 [uint64],
        2 name: String [string],
        3 peer_urls "peerURLs": Vec<String> [string, repeated],
        4 client_urls "clientURLs": Vec<String> [string, repeated],
        5 is_learner "isLearner": bool [bool],
    }
    /// Lists the members.
    MemberListRequest {
        1 linearizable: bool [bool],
    }
    /// The members.
    MemberListResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 members: Vec<Member> [message, repeated],
    }
    /// Lists, raises or clears alarms.
    AlarmRequest {
        1 action: i32 [enumeration = "alarm_request::AlarmAction"] as alarm_request::AlarmAction,
        2 member_id "memberID": u64 [uint64],
        3 alarm: i32 [enumeration = "AlarmType"] as AlarmType,
    }
    /// One active alarm.
    AlarmMember {
        1 member_id "memberID": u64 [uint64],
        2 alarm: i32 [enumeration = "AlarmType"] as AlarmType,
    }
    /// The alarms that were listed or changed.
    AlarmResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 alarms: Vec<AlarmMember> [message, repeated],
    }
    /// Reads the responding member's status.
    StatusRequest {}
    /// A member's status. `leader` is 0 if it knows none.
    StatusResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 version: String [string],
        3 db_size "dbSize": i64 [int64],
        4 leader: u64 [uint64],
        5 raft_index "raftIndex": u64 [uint64],
        6 raft_term "raftTerm": u64 [uint64],
        7 raft_applied_index "raftAppliedIndex": u64 [uint64],
        8 errors: Vec<String> [string, repeated],
        9 db_size_in_use "dbSizeInUse": i64 [int64],
        10 is_learner "isLearner": bool [bool],
    }
    /// Releases unused disk space on the responding member.
    DefragmentRequest {}
    /// The result of a defragmentation.
    DefragmentResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
    /// Hashes the responding member's store.
    HashRequest {}
    /// The hash of a store.
    HashResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 hash: u32 [uint32],
    }
    /// Hashes the keys and their history up to a revision, or up to the current one if it is 0.
    HashKvRequest {
        1 revision: i64 [int64],
    }
    /// The hash of the keys.
    HashKvResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 hash: u32 [uint32],
        3 compact_revision: i64 [int64],
    }
    /// Streams a copy of the store.
    SnapshotRequest {}
    /// One part of a copy of the store.
    SnapshotResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 remaining_bytes: u64 [uint64],
        3 blob: Bytes [bytes = "bytes"],
    }
    /// Transfers leadership.
    MoveLeaderRequest {
        1 target_id "targetID": u64 [uint64],
    }
    /// The result of a leadership transfer.
    MoveLeaderResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
    /// Exchanges a user's password for a token.
    #[prost(skip_debug)]
    AuthenticateRequest {
        1 name: String [string],
        2 password: String [string],
    }
    /// The token to send with later requests.
    #[prost(skip_debug)]
    AuthenticateResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 token: String [string],
    }
    /// Asks whether users and roles are enabled.
    AuthStatusRequest {}
    /// Whether users and roles are enabled.
    AuthStatusResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 enabled: bool [bool],
        3 auth_revision "authRevision": u64 [uint64],
    }
}

impl fmt::Debug for AuthenticateRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthenticateRequest").field("name", &self.name).finish_non_exhaustive()
    }
}

impl fmt::Debug for AuthenticateResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthenticateResponse").field("header", &self.header).finish_non_exhaustive()
    }
}

// Locks and elections.
messages! {
    /// Waits for a lock, which is then held until it is unlocked or the lease ends.
    LockRequest {
        1 name: Bytes [bytes = "bytes"],
        2 lease: i64 [int64],
    }
    /// The key that exists while the lock is held.
    LockResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 key: Bytes [bytes = "bytes"],
    }
    /// Releases a lock.
    UnlockRequest {
        1 key: Bytes [bytes = "bytes"],
    }
    /// The result of a release.
    UnlockResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
    /// Waits to become the leader of an election.
    CampaignRequest {
        1 name: Bytes [bytes = "bytes"],
        2 lease: i64 [int64],
        3 value: Bytes [bytes = "bytes"],
    }
    /// The leadership that was won.
    CampaignResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 leader: Option<LeaderKey> [message, optional],
    }
    /// One leadership of an election. `rev` is the creation revision of `key`.
    LeaderKey {
        1 name: Bytes [bytes = "bytes"],
        2 key: Bytes [bytes = "bytes"],
        3 rev: i64 [int64],
        4 lease: i64 [int64],
    }
    /// Reads or observes the leader of an election.
    LeaderRequest {
        1 name: Bytes [bytes = "bytes"],
    }
    /// The leader's key and value.
    LeaderResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 kv: Option<KeyValue> [message, optional],
    }
    /// Gives up a leadership.
    ResignRequest {
        1 leader: Option<LeaderKey> [message, optional],
    }
    /// The result of a resignation.
    ResignResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
    /// Changes the leader's value without an election.
    ProclaimRequest {
        1 leader: Option<LeaderKey> [message, optional],
        2 value: Bytes [bytes = "bytes"],
    }
    /// The result of a proclamation.
    ProclaimResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
}

enumeration! {
    /// The reason for an alarm.
    AlarmType { 0 "NONE" None, 1 "NOSPACE" Nospace, 2 "CORRUPT" Corrupt }
}

/// Types nested in [`Event`].
pub mod event {
    enumeration! {
        /// The kind of change.
        EventType { 0 "PUT" Put, 1 "DELETE" Delete }
    }
}

/// Types nested in [`RangeRequest`].
pub mod range_request {
    enumeration! {
        /// The direction of sorting.
        SortOrder { 0 "NONE" None, 1 "ASCEND" Ascend, 2 "DESCEND" Descend }
    }
    enumeration! {
        /// The field to sort by.
        SortTarget { 0 "KEY" Key, 1 "VERSION" Version, 2 "CREATE" Create, 3 "MOD" Mod, 4 "VALUE" Value }
    }
}

/// Types nested in [`RequestOp`].
pub mod request_op {
    oneof! {
        /// The operation.
        Request {
            1 "request_range" RequestRange(super::RangeRequest) [message],
            2 "request_put" RequestPut(super::PutRequest) [message],
            3 "request_delete_range" RequestDeleteRange(super::DeleteRangeRequest) [message],
            4 "request_txn" RequestTxn(super::TxnRequest) [message],
        }
    }
}

/// Types nested in [`ResponseOp`].
pub mod response_op {
    oneof! {
        /// The operation's result.
        Response {
            1 "response_range" ResponseRange(super::RangeResponse) [message],
            2 "response_put" ResponsePut(super::PutResponse) [message],
            3 "response_delete_range" ResponseDeleteRange(super::DeleteRangeResponse) [message],
            4 "response_txn" ResponseTxn(super::TxnResponse) [message],
        }
    }
}

/// Types nested in [`Compare`].
pub mod compare {
    enumeration! {
        /// The required relation of the key's field to the operand.
        CompareResult { 0 "EQUAL" Equal, 1 "GREATER" Greater, 2 "LESS" Less, 3 "NOT_EQUAL" NotEqual }
    }
    enumeration! {
        /// The field to compare.
        CompareTarget { 0 "VERSION" Version, 1 "CREATE" Create, 2 "MOD" Mod, 3 "VALUE" Value, 4 "LEASE" Lease }
    }
    oneof! {
        /// The operand.
        TargetUnion {
            4 "version" Version(i64) [int64],
            5 "create_revision" CreateRevision(i64) [int64],
            6 "mod_revision" ModRevision(i64) [int64],
            7 "value" Value(bytes::Bytes) [bytes = "bytes"],
            8 "lease" Lease(i64) [int64],
        }
    }
}

/// Types nested in [`WatchRequest`].
pub mod watch_request {
    oneof! {
        /// The request.
        RequestUnion {
            1 "create_request" CreateRequest(super::WatchCreateRequest) [message],
            2 "cancel_request" CancelRequest(super::WatchCancelRequest) [message],
            3 "progress_request" ProgressRequest(super::WatchProgressRequest) [message],
        }
    }
}

/// Types nested in [`WatchCreateRequest`].
pub mod watch_create_request {
    enumeration! {
        /// A kind of event to leave out.
        FilterType { 0 "NOPUT" Noput, 1 "NODELETE" Nodelete }
    }
}

/// Types nested in [`AlarmRequest`].
pub mod alarm_request {
    enumeration! {
        /// What to do with alarms.
        AlarmAction { 0 "GET" Get, 1 "ACTIVATE" Activate, 2 "DEACTIVATE" Deactivate }
    }
}
