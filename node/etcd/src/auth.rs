//! The part of etcd's Auth service that concerns logins, and whether they are required. `users` and `roles`
//! have the rest.

use crate::access_change::{self, Change};
use crate::call::Call;
use crate::error::EtcdError;
use crate::messages::{AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Done, Empty};
use crate::permissions::ROOT;
use balsa_service::{AccessError, Credentials, Error, LoginUser, Password, RequestContext};
use balsa_store::access::{ANONYMOUS, Scope};
use balsa_store::command::Permission;
use balsa_wire::secrets;
use std::sync::Arc;
use tonic::Code;

/// Handles etcd's `AuthEnable`, which only confirms that the cluster requires authentication.
pub(crate) async fn enable(call: Arc<Call>, _: Empty) -> Result<Done, EtcdError> {
    access_change::apply(&call, |access| match access.anonymous().check(Permission::Anything, Scope::Any) {
        Err(_) => Ok(Change::Nothing),
        Ok(()) => Err(EtcdError::plain(
            Code::FailedPrecondition,
            "clients without credentials still have permissions: to require authentication, run `etcdctl role delete anonymous` \
             or `balsa role delete anonymous`",
        )),
    })
    .await
}

/// Handles etcd's `AuthStatus`. Setup scripts create the user `root` only if it reports that authentication
/// is disabled, so it reports that while anonymous writes are allowed, and to administrators until that user
/// exists.
pub(crate) async fn auth_status(call: Arc<Call>, _: Empty) -> Result<AuthStatusResponse, EtcdError> {
    let state = call.context.service.login_state(ROOT);
    let awaits_root = call.context.caller.rights().is_admin() && state.user == LoginUser::Unknown;
    let enabled = !state.allows_anonymous_writes && !awaits_root;

    // As in etcd, the auth revision starts at 1 and rises with every change of roles or tokens.
    Ok(AuthStatusResponse {
        header: call.header(state.revision),
        enabled,
        authRevision: state.access_changed_at + 1,
    })
}

/// Handles etcd's `Authenticate`. Valid credentials are accepted even before authentication is enabled: a
/// client that is told "not enabled" opens its streams anonymously, and would lose them once authentication
/// is enabled.
pub(crate) async fn authenticate(
    call: Arc<Call>,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, EtcdError> {
    let password = Password { user: request.name, text: request.password };
    let result = token_for(&call.context, &password).await;
    let state = call.context.service.login_state(&password.user);
    let cause = match result {
        Ok(Some(token)) => return Ok(AuthenticateResponse { header: call.header(state.revision), token }),
        Ok(None) => None,
        Err(error @ Error::Access(AccessError::PlaintextPassword)) => {
            return Err(EtcdError {
                report: Box::new(error.report()),
                ..EtcdError::plain(Code::FailedPrecondition, error)
            });
        }
        // The cause concerns only the token, so it tells nothing about users.
        Err(error @ Error::Access(AccessError::UnacceptableToken(_) | AccessError::ExpiredToken(_))) => {
            return Err(EtcdError {
                report: Box::new(error.report()),
                ..EtcdError::plain(Code::InvalidArgument, error)
            });
        }
        Err(error) => Some(EtcdError::from(error)),
    };

    // Choose the message that etcd would give.
    let failed = if !call.context.service.is_authentication_enabled() {
        EtcdError::precondition("authentication is not enabled")
    } else if state.user == LoginUser::WithoutPassword {
        EtcdError::plain(
            Code::Unknown,
            "auth: authentication failed, password was given for no password user",
        )
    } else {
        EtcdError::invalid("authentication failed, invalid user ID or password")
    };

    Err(match cause {
        // After any other error, etcd's Go client gives up its watches.
        Some(cause) if cause.code == Code::ResourceExhausted => {
            EtcdError { report: cause.report, ..EtcdError::new(Code::Unavailable, "request timed out") }
        }
        Some(cause) if cause.is_transient() => cause,
        Some(cause) => EtcdError { report: cause.report, ..failed },
        None => failed,
    })
}

/// Returns the token for a user's password. A password that is a valid token is returned as it is, whatever
/// the user name.
async fn token_for(context: &RequestContext, password: &Password) -> Result<Option<String>, Error> {
    // The client puts the returned token into a header, so it must not keep the line break or byte order mark
    // of a file.
    let token = secrets::bare_token(password.text.as_bytes());
    let mut attempt = context.next_request();
    let as_token = attempt.authenticate(&Credentials::of_token(&token)).await;
    if as_token.is_ok() && attempt.caller.name() != ANONYMOUS {
        return Ok(Some(token));
    }

    if context.service.login_state(&password.user).user != LoginUser::Unknown {
        // A remembered password may have been replaced through another node.
        context.confirm_read().await?;
    }
    match context.log_in(password).await? {
        None => as_token.map(|()| None),
        token => Ok(token),
    }
}
