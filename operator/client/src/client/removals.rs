//! The admin API's count of the messages that a step would remove.

use headwater_plan::removal::{Answer, Question};
use headwater_plan::wire::removal::Removal;
use headwater_plan::{NodeAnswer, Now};

use super::{AdminClient, joined};
use crate::error::{ClientError, FailureClass};

impl AdminClient {
    /// Asks the stream's leader among the nodes of `answers`. A failure is part of the answer.
    #[doc(hidden)]
    pub async fn count_removal(&self, question: &Question, answers: &[NodeAnswer], now: Now) -> Answer {
        let Some(leader) = question.leader(answers, now) else {
            return Answer::Failed("the stream has no leader to count them".to_owned());
        };
        match self.removals(leader, question).await {
            Ok(removal) => Answer::Counted(removal),
            Err(error @ ClientError::Refused { status: 404, .. }) if error.class() != FailureClass::NotFound => {
                Answer::Unsupported
            }
            Err(error) => Answer::Failed(format!("they cannot be counted: {error}")),
        }
    }

    async fn removals(&self, node: &str, question: &Question) -> Result<Removal, ClientError> {
        let mut url = joined(node, &[])?;
        url.query_pairs_mut().extend_pairs(question.query());
        self.read(url.as_str(), &["v1", "streams", &question.account, &question.stream, "removals"]).await
    }
}
