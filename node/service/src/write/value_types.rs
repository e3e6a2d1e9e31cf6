//! Overwrites that state no type, which keep the key's type if the new value fits it.

use crate::context::RequestContext;
use crate::error::Error;
use balsa_store::KEPT_KINDS_LEVEL;
use balsa_store::command::{EtcdTxn, Operation, TxnOpKind};
use bytes::Bytes;
use serde_json::value::RawValue;

impl RequestContext {
    /// Marks the values of etcd's puts that are JSON, so that the store need not parse them.
    pub(crate) fn mark_json(&self, txn: &mut EtcdTxn) {
        // A node of the previous release would ignore the mark.
        if self.view().position().level() < KEPT_KINDS_LEVEL {
            return;
        }

        // Stored JSON has no whitespace around it.
        txn.each_put(&mut |put| {
            let json = serde_json::from_slice::<&RawValue>(&put.value);
            put.is_json = json.is_ok_and(|json| json.get().len() == put.value.len());
        });
    }

    /// Turns each JSON string that replaces plain text into plain text.
    pub(crate) async fn keep_text(&self, operation: &mut Operation) -> Result<(), Error> {
        match operation {
            Operation::Put(put) => self.unquote(&put.key, &mut put.value, &mut put.content_type).await?,
            Operation::Txn(txn) => {
                for op in txn.then.iter_mut().chain(&mut txn.otherwise) {
                    if let Some(TxnOpKind::Put(put)) = &mut op.kind {
                        self.unquote(&put.key, &mut put.value, &mut put.content_type).await?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Gives a JSON string the content type of the key, if that has text. Types rarely change, so this node's
    /// own state decides, without a round trip to the quorum.
    async fn unquote(
        &self,
        key: &Bytes,
        value: &mut Bytes,
        content_type: &mut Option<String>,
    ) -> Result<(), Error> {
        if content_type.is_some() || !value.starts_with(b"\"") {
            return Ok(());
        }

        let (view, key) = (self.view(), key.clone());
        let old = self.read_small(move || view.get(&key)).await??;
        if let Some(old) = old.filter(|old| old.content_type.is_some() && str::from_utf8(&old.value).is_ok())
            && let Ok(text) = serde_json::from_slice::<String>(value)
        {
            (*value, *content_type) = (text.into(), old.content_type);
        }
        Ok(())
    }
}
