//! Repeats an attempt that has got a 401 if the token file offers another token (K7).

use std::time::Duration;

use http::StatusCode;

use super::{Attempts, Limit};
use crate::credentials::token_file::Replacement;
use crate::{Answer, Request};

/// Maximum number of tokens for one attempt, in case a file keeps changing.
const TOKENS_MAX: usize = 4;

impl Attempts {
    /// Takes note of how a node has answered the token. Returns true if the request must be sent again with another one. That is
    /// safe for any request, because a 401 means that nothing was done.
    pub(super) async fn replace_token(
        &mut self,
        request: &Request,
        answer: &Answer,
        refused: &mut Vec<String>,
    ) -> bool {
        let (Some(file), Some(token)) = (self.client.token_file(), &self.token) else { return false };
        if request.has_header("Authorization") {
            return false;
        }
        if answer.status != StatusCode::UNAUTHORIZED {
            // Other paths, such as those of the probes, take any token.
            if request.path.starts_with("/v1/") {
                file.note_accepted(token);
            }
            return false;
        }
        refused.push(token.clone());
        if refused.len() == TOKENS_MAX {
            return false;
        }
        // Half of the time remains for the request itself.
        let patience = match self.patience.limit {
            Limit::Within(all) => all.saturating_sub(self.began.elapsed()) / 2,
            Limit::RetryFor(_) => Duration::MAX,
        };
        self.token = match file.replace(refused, patience).await {
            None => return false,
            Some(Replacement::New(token)) => Some(token),
            Some(Replacement::Previous(token)) => {
                let warning =
                    format!("the access token in {} was rejected; trying the previous one", file.path().display());
                (self.client.shared.on_warning)(&warning);
                Some(token)
            }
        };
        true
    }
}
