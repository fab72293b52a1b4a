//! A set of tokens, in which a request's token is found in constant time.
//!
//! Invariant: only digests are compared, so the time of a lookup reveals nothing about a token.

use std::collections::HashMap;
use std::sync::Arc;

use ring::digest::{SHA256, digest};

use super::{MIN_TOKEN_LEN, unquote};
use crate::server::access::Right;
use crate::server::error::ServeError;

#[derive(Clone)]
pub(crate) struct Token {
    pub(in crate::server::access) name: Arc<str>,
    pub(in crate::server::access) secret: String,
    pub(in crate::server::access) rights: Vec<Right>,
}

#[derive(Clone, Default)]
pub(crate) struct TokenSet {
    tokens: Vec<Token>,
    /// The positions in `tokens`. A secret can be listed several times.
    by_digest: HashMap<Vec<u8>, Vec<usize>>,
}

impl TokenSet {
    pub(crate) fn push(&mut self, token: Token) {
        let key = digest(&SHA256, unquote(&token.secret)).as_ref().to_vec();
        self.by_digest
            .entry(key)
            .or_default()
            .push(self.tokens.len());
        self.tokens.push(token);
    }

    /// Returns the tokens with the secret `given`, in their order. Quotes around either secret are ignored: shells and
    /// files of variables differ in whether they remove them.
    pub(crate) fn matching(&self, given: &str) -> impl Iterator<Item = &Token> + use<'_> {
        let positions = self.by_digest.get(digest(&SHA256, unquote(given)).as_ref());
        positions
            .into_iter()
            .flatten()
            .map(|&position| &self.tokens[position])
    }

    pub(crate) fn len(&self) -> usize {
        self.tokens.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }

    /// Checks that each token is long enough, and fits into a header.
    pub(crate) fn check(&self) -> Result<(), ServeError> {
        let is_valid = |secret: &str| {
            secret.len() >= MIN_TOKEN_LEN && secret.bytes().all(|byte| byte.is_ascii_graphic())
        };
        match self
            .tokens
            .iter()
            .position(|token| !is_valid(&token.secret))
        {
            Some(index) => Err(ServeError::Token(index + 1)),
            None => Ok(()),
        }
    }
}
