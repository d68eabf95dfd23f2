//! The bearer token of a client.

use http::header::{HeaderMap, HeaderValue};

use super::error::Error;

pub(super) enum Token {
    Fixed(String),
    Rotating(Box<dyn Fn() -> String + Send + Sync>),
}

impl Token {
    /// Returns the headers that carry the current token. etcd reads only the bare one.
    pub(super) fn headers(&self) -> Result<HeaderMap, Error> {
        let token = match self {
            Self::Fixed(token) => token,
            Self::Rotating(current) => &current(),
        };
        let mut headers = HeaderMap::new();
        for (name, text) in [("authorization", &format!("Bearer {token}")), ("token", token)] {
            let mut value =
                HeaderValue::try_from(text).map_err(|_| Error::invalid("the token contains a control character"))?;
            value.set_sensitive(true);
            headers.insert(name, value);
        }
        Ok(headers)
    }
}
