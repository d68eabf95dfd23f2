//! The calls that have one request and one response.

use prost::Message;

use crate::proto::{self, path};

/// A request that [`Client::call`](super::Client::call) can send.
pub trait Call: Message + Clone + 'static {
    /// The server's answer.
    type Response: Message + Default + 'static;
    /// The gRPC path.
    const PATH: &'static str;
    /// Whether it is always safe to send the request again.
    const IS_REPEATABLE: bool;
}

macro_rules! calls {
    ($($path:ident: $request:ident -> $response:ident, $is_repeatable:literal;)*) => {$(
        impl Call for proto::$request {
            type Response = proto::$response;
            const PATH: &'static str = path::$path;
            const IS_REPEATABLE: bool = $is_repeatable;
        }
    )*};
}

calls! {
    RANGE: RangeRequest -> RangeResponse, true;
    PUT: PutRequest -> PutResponse, false;
    DELETE_RANGE: DeleteRangeRequest -> DeleteRangeResponse, false;
    TXN: TxnRequest -> TxnResponse, false;
    COMPACT: CompactionRequest -> CompactionResponse, false;
    LEASE_GRANT: LeaseGrantRequest -> LeaseGrantResponse, false;
    LEASE_REVOKE: LeaseRevokeRequest -> LeaseRevokeResponse, false;
    LEASE_KEEP_ALIVE: LeaseKeepAliveRequest -> LeaseKeepAliveResponse, true;
    LEASE_TIME_TO_LIVE: LeaseTimeToLiveRequest -> LeaseTimeToLiveResponse, true;
    LEASE_LEASES: LeaseLeasesRequest -> LeaseLeasesResponse, true;
    MEMBER_LIST: MemberListRequest -> MemberListResponse, true;
    ALARM: AlarmRequest -> AlarmResponse, false;
    STATUS: StatusRequest -> StatusResponse, true;
    DEFRAGMENT: DefragmentRequest -> DefragmentResponse, false;
    HASH: HashRequest -> HashResponse, true;
    HASH_KV: HashKvRequest -> HashKvResponse, true;
    MOVE_LEADER: MoveLeaderRequest -> MoveLeaderResponse, false;
    AUTHENTICATE: AuthenticateRequest -> AuthenticateResponse, true;
    LOCK: LockRequest -> LockResponse, false;
    UNLOCK: UnlockRequest -> UnlockResponse, false;
    CAMPAIGN: CampaignRequest -> CampaignResponse, false;
    PROCLAIM: ProclaimRequest -> ProclaimResponse, false;
    LEADER: LeaderRequest -> LeaderResponse, true;
    RESIGN: ResignRequest -> ResignResponse, false;
}
