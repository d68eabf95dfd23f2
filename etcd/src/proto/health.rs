//! The messages of gRPC's health service, `grpc.health.v1`.
#![allow(unreachable_pub, reason = "the macros declare public items")]

use super::json;

messages! {
    HealthCheckRequest {
        1 service: String [string],
    }
    HealthCheckResponse {
        1 status: i32 [enumeration = "ServingStatus"] as ServingStatus,
    }
}

enumeration! {
    ServingStatus { 0 "UNKNOWN" Unknown, 1 "SERVING" Serving, 2 "NOT_SERVING" NotServing, 3 "SERVICE_UNKNOWN" ServiceUnknown }
}
