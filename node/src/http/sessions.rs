//! `POST /v1/sessions`: opens a session. Its number comes from the log.

use super::answer::Answer;
use super::call::WithBody;
use super::json::Writer;
use super::problem::{Failure, refusal};
use super::query;
use balsa_store::command::{Answer as Applied, OpenSession, Operation};

/// POST.
pub(super) async fn open(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    let (applied, replayed) =
        call.write_without_body(&mut body, Operation::OpenSession(OpenSession {})).await?;
    let Applied::SessionOpened(opened) = applied else {
        return Err(refusal(applied, replayed));
    };
    let mut json = Writer::with_capacity(40);
    let mut answer = Answer::json(json.raw("{\"session\":").number(opened.session).raw("}").finish());
    answer.replayed = replayed;
    Ok(answer)
}
