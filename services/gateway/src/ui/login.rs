//! Sign-in and sign-out. The token is stored in an `HttpOnly`, `SameSite=Strict` cookie that is
//! limited to `/ui`.

use api::problem::Code;
use axum::response::Response;
use chassis::auth::COOKIE;
use chassis::extract::Query;
use chassis::problem::Problem;
use http::HeaderValue;
use http::header::SET_COOKIE;
use maud::{Html, html};

use super::form::Form;
use super::page::{render_page, see_other};
use crate::routing::table::DASHBOARD;

const COOKIE_MAX_AGE_SECONDS: u32 = 12 * 3_600;

pub(super) fn sign_in_form() -> Html {
    html! {
        form method="post" action="/ui/login" {
            label { "Token" input type="password" name="token" autocomplete="current-password" required; }
            button { "Sign in" }
        }
        p.quiet { "Create a token with " code { "quartet token new" } ". Each service grants it the roles in its tokens file." }
    }
}

pub(super) async fn form() -> Response {
    let sign_out = html! { form method="post" action="/ui/logout" { button { "Sign out" } } };
    let main = html! { h1 { "Sign in" } (sign_in_form()) (sign_out) };
    render_page("Sign in", &Query::default(), &main)
}

/// Stores the token in the cookie. It is verified when the next page loads.
pub(super) async fn sign_in(is_secure: Secure, form: Form) -> Result<Response, Problem> {
    let token = form.get("token").trim();
    if token.is_empty()
        || !token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte))
    {
        return Err(Problem::new(
            Code::InvalidRequest,
            "invalid token format; create a token with `quartet token new`",
        ));
    }
    Ok(set_cookie(token, COOKIE_MAX_AGE_SECONDS, is_secure))
}

pub(super) async fn sign_out(is_secure: Secure, _: Form) -> Response {
    set_cookie("", 0, is_secure)
}

fn set_cookie(token: &str, seconds: u32, Secure(is_secure): Secure) -> Response {
    let secure = if is_secure { "; Secure" } else { "" };
    let cookie =
        format!("{COOKIE}={token}; Path=/ui; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
    let cookie = HeaderValue::try_from(cookie.into_bytes()).ok().map(|mut cookie| {
        cookie.set_sensitive(true);
        (SET_COOKIE, cookie)
    });
    see_other(DASHBOARD, cookie)
}

/// Extractor: true if the client used HTTPS.
pub(super) struct Secure(bool);

impl axum::extract::FromRequestParts<super::Dashboard> for Secure {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(
        parts: &mut http::request::Parts,
        dashboard: &super::Dashboard,
    ) -> Result<Self, Self::Rejection> {
        Ok(Self(dashboard.data.gateway.shared.proxies.is_https(&parts.headers, &parts.extensions)))
    }
}
