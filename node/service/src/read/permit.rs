//! The result of a permission check for a read.

use crate::auth::access_error::AccessError;
use crate::auth::caller::Caller;
use balsa_store::View;
use balsa_store::access::Scope;
use balsa_store::command::{EtcdOpKind, EtcdTxn, Permission};

/// The keys that a permission check has covered. Only a successful check creates one with any keys.
#[derive(Clone, Copy)]
pub struct Permit<'a>(Keys<'a>);

#[derive(Clone, Copy)]
enum Keys<'a> {
    None,
    In(Scope<'a>),
    ReadBy(&'a EtcdTxn),
}

impl Permit<'_> {
    /// The permit of a request that reads no key.
    pub const NO_KEYS: Permit<'static> = Permit(Keys::None);

    /// Restricts a view to the permitted keys.
    pub(super) fn restrict(self, view: View) -> View {
        match self.0 {
            Keys::None => view.restricted_to(&[]),
            Keys::In(scope) => view.restricted_to(&[scope]),
            Keys::ReadBy(txn) => view.restricted_to(&keys_read_by(txn)),
        }
    }
}

impl Caller {
    /// Checks a permission, and returns the keys that it opens to a read.
    pub fn permit<'a>(&self, can: Permission, over: Scope<'a>) -> Result<Permit<'a>, AccessError> {
        self.check(can, over)?;
        Ok(match can {
            // A range delete looks for its first key.
            Permission::Read | Permission::Write | Permission::Admin => Permit(Keys::In(over)),
            Permission::Lock | Permission::Anything => Permit::NO_KEYS,
        })
    }

    /// Checks the permissions for all operations of an etcd transaction, and returns the keys that it reads.
    pub fn permit_txn<'a>(&self, txn: &'a EtcdTxn) -> Result<Permit<'a>, AccessError> {
        self.check_steps(txn)?;
        Ok(Permit(Keys::ReadBy(txn)))
    }
}

fn keys_read_by(txn: &EtcdTxn) -> Vec<Scope<'_>> {
    let mut keys = Vec::new();
    txn.each(&mut |op| match &op.kind {
        Some(EtcdOpKind::Read(select)) => keys.push(Scope::from(&select.span)),
        Some(EtcdOpKind::Choose(conditional)) => {
            keys.extend(conditional.comparisons.iter().map(|comparison| Scope::from(&comparison.span)));
        }
        Some(EtcdOpKind::Put(_) | EtcdOpKind::Delete(_)) | None => {}
    });
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConnectionInfo, RequestContext, RequestTrace, service_without_engine};

    #[test]
    fn a_view_has_only_the_keys_that_were_checked() {
        let service = service_without_engine();
        let caller = Caller::unauthenticated().reauthorized(&service.view());
        let mut context = RequestContext::new(service, RequestTrace::start(ConnectionInfo::default()));
        context.caller = caller;

        let readable = |can| {
            let view = context.view_for(can, Scope::One(b"a")).unwrap().into_view();
            [view.get(b"a").is_ok(), view.get(b"b").is_ok()]
        };
        assert_eq!(readable(Permission::Read), [true, false]);
        assert_eq!(readable(Permission::Lock), [false, false]);
    }
}
