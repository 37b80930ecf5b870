//! Error responses in RabbitMQ's form: `{"error", "reason"}`.

use api::problem::ProblemDetails;
use axum::response::{IntoResponse as _, Response};
use chassis::error_formats::Render;
use chassis::extract::Json;
use http::header::WWW_AUTHENTICATE;
use http::{HeaderValue, StatusCode};
use serde_json::json;

/// The path of the routes of RabbitMQ's management API, and the format of their errors.
pub const MANAGEMENT_ERROR_FORMAT: (&str, Render) = ("/api/queues", render);

/// Some clients send their credentials only after this challenge.
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"quartet\"");

fn render(details: &ProblemDetails) -> Response {
    let status = StatusCode::from_u16(details.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let detail = details.detail.as_str();
    let body = match status {
        // Clients compare both texts.
        StatusCode::NOT_FOUND => json!({ "error": "Object Not Found", "reason": "Not Found" }),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            json!({ "error": "not_authorized", "reason": detail })
        }
        _ => {
            let phrase = status.canonical_reason().unwrap_or("error");
            json!({ "error": phrase.to_lowercase().replace(' ', "_"), "reason": detail })
        }
    };
    let mut response = Json(body).into_response();
    *response.status_mut() = status;
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, CHALLENGE);
    }
    response
}
