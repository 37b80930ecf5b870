//! The way in, where services want a token: a cookie that scripts cannot read, and that goes nowhere but here.

use api::problem::Code;
use axum::response::Response;
use chassis::auth::COOKIE;
use chassis::extract::Query;
use chassis::problem::Problem;
use http::HeaderValue;
use http::header::SET_COOKIE;
use maud::{Markup, html};

use super::form::Form;
use super::page::{page, see};

/// How long a browser keeps a token, in seconds: a working day.
const KEPT_SECONDS: u32 = 12 * 3_600;

/// Asks for a token.
pub(super) fn entrance() -> Markup {
    html! {
        form method="post" action="/ui/login" {
            label { "Token" input type="password" name="token" autocomplete="current-password" required; }
            button { "Sign in" }
        }
        p.quiet { "Create a token with " code { "quartet token new" } ". Each service grants it the roles in its tokens file." }
    }
}

pub(super) async fn form() -> Response {
    let leave = html! { form method="post" action="/ui/logout" { button { "Sign out" } } };
    page("Sign in", &Query::default(), &html! { h1 { "Sign in" } (entrance()) (leave) })
}

/// Keeps a token. Whether it is worth something shows on the next page.
pub(super) async fn enter(is_secure: Secure, form: Form) -> Result<Response, Problem> {
    let token = form.get("token").trim();
    if token.is_empty()
        || !token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte))
    {
        return Err(Problem::new(
            Code::InvalidRequest,
            "invalid token format; create a token with `quartet token new`",
        ));
    }
    Ok(keep(token, KEPT_SECONDS, is_secure))
}

pub(super) async fn leave(is_secure: Secure, _: Form) -> Response {
    keep("", 0, is_secure)
}

fn keep(token: &str, seconds: u32, Secure(is_secure): Secure) -> Response {
    let secure = if is_secure { "; Secure" } else { "" };
    let cookie =
        format!("{COOKIE}={token}; Path=/ui; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
    let cookie = HeaderValue::try_from(cookie).ok().map(|mut cookie| {
        cookie.set_sensitive(true);
        (SET_COOKIE, cookie)
    });
    see(super::ROOT, cookie)
}

/// Whether the browser came over TLS.
pub(super) struct Secure(bool);

impl<S: Sync> axum::extract::FromRequestParts<S> for Secure {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(
        parts: &mut http::request::Parts,
        _: &S,
    ) -> Result<Self, Self::Rejection> {
        Ok(Self(chassis::is_secure(&parts.extensions)))
    }
}
