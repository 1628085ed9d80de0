//! The admin API's routes for replay estimates and the history of recoveries.

use headwater_plan::wire::FullReport;
use headwater_plan::wire::replay::HistoryReport;

use super::AdminClient;
use crate::error::ClientError;

#[doc(hidden)]
impl AdminClient {
    /// All of `GET /v1/recovery`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn full_recovery(&self, node: &str) -> Result<FullReport, ClientError> {
        self.read(node, &["v1", "recovery"]).await
    }

    /// `GET /v1/recovery/history`, of every replica or of one stream, which is given by account and name.
    ///
    /// # Errors
    /// See [`ClientError`]. Nodes of earlier releases do not have this route.
    pub async fn recovery_history(
        &self,
        node: &str,
        stream: Option<(&str, &str)>,
    ) -> Result<HistoryReport, ClientError> {
        let mut path = vec!["v1", "recovery", "history"];
        path.extend(stream.into_iter().flat_map(|(account, name)| [account, name]));
        match self.read(node, &path).await {
            Err(ClientError::Refused { status, code, .. }) if code == "no_such_path" => {
                let message = "this node's release keeps no history of recoveries; upgrade it".to_owned();
                Err(ClientError::Refused { status, code, message })
            }
            result => result,
        }
    }
}
