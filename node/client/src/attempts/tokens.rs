//! Retries an attempt that got a 401, if the client's token file offers another access token (K7).
//!
//! The token file can be replaced while the client runs. `Attempts` is the state of one request, and its `file_token`
//! is the token that the last attempt has sent.

use std::time::Duration;

use http::StatusCode;

use super::{Attempts, TimeLimit};
use crate::credentials::token_file::Replacement;
use crate::{Answer, Request};

/// Maximum number of tokens for one attempt, in case a file keeps changing.
const TOKENS_MAX: usize = 4;

impl Attempts {
    /// Records whether a node has accepted the token. Returns true if the request must be sent again with another one.
    /// That is safe for any request, because a 401 means that nothing was done.
    pub(super) async fn replace_token(
        &mut self,
        request: &Request,
        answer: &Answer,
        rejected: &mut Vec<String>,
    ) -> bool {
        let Some(file) = self.client.token_file() else { return false };
        let Some(token) = &self.file_token else { return false };

        // The request has brought its own credentials, so the file's token was not sent.
        if request.has_header("Authorization") {
            return false;
        }

        if answer.status != StatusCode::UNAUTHORIZED {
            // Only the API checks tokens. Other paths, such as `/readyz`, accept any.
            if request.path.starts_with("/v1/") {
                file.record_accepted(token);
            }
            return false;
        }

        rejected.push(token.clone());
        if rejected.len() == TOKENS_MAX {
            return false;
        }

        // A new token may be about to arrive in the file. Wait for it, but keep half of the time left for the request.
        let wait_max = match self.settings.time_limit {
            TimeLimit::Within(total) => total.saturating_sub(self.began.elapsed()) / 2,
            TimeLimit::RetryFor(_) => Duration::MAX,
        };
        let Some(replacement) = file.find_replacement(rejected, wait_max).await else { return false };

        self.file_token = match replacement {
            Replacement::New(token) => Some(token),
            // This is the last token that has worked. The one in the file may be incomplete, or not valid yet.
            Replacement::Previous(token) => {
                let warning =
                    format!("the access token in {} was rejected; trying the previous one", file.path().display());
                (self.client.shared.on_warning)(&warning);
                Some(token)
            }
        };
        true
    }
}
