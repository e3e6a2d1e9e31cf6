//! `balsa edit`: opens a value in the user's editor, and writes it back with compare-and-swap.

use crate::connection;
use crate::error::CliError;
use crate::files::value;
use crate::output::Output;
use crate::requests::batch;
use crate::terminal::{JsonStyle, compact, pretty};
use balsa_client::Client;
use balsa_wire::kv::{Item, PutAnswer};
use serde_json::value::RawValue;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

/// The prefix of the comment line that is added at the top of the edited file to report invalid JSON.
const REASON: &str = "// balsa: ";

pub(super) async fn edit(client: &Client, output: &Output, key: String) -> Result<(), CliError> {
    let before = client.get(key.as_str()).await?;
    if before.as_ref().is_some_and(|item| item.value.is_none()) {
        let why = "the value is not text; use `balsa get --raw` and `balsa put --content-type`";
        return Err(CliError::Usage(why.to_owned()));
    }

    // Values stored as plain text and JSON strings are both edited as text, and keep their content type.
    let text = before.as_ref().and_then(|item| item.json::<String>().ok());
    let mut draft = Draft::new(if text.is_some() { "value.txt" } else { "value.json" })?;
    let edited = match &text {
        Some(text) => edit_text(&mut draft, output, text),
        None => {
            let json = before.as_ref().and_then(|item| item.value.as_deref());
            edit_json(&mut draft, output, json.map_or("", RawValue::get))
        }
    };

    // After a failure, the draft is kept unless it has none of the user's work.
    let new = match edited {
        Ok(Some(new)) => new,
        Ok(None) => return Ok(()),
        Err(why) if draft.is_untouched() => return Err(why),
        Err(why) => {
            return Err(CliError::Failed(format!("{why}; what you wrote is in {}", draft.keep().display())));
        }
    };

    let content_type = before.as_ref().and_then(|item| item.content_type.clone());
    let new = Item { content_type, ..value::json_item(key.clone(), new) };
    match batch::replace(client, output, before.as_ref(), new).await {
        Ok(Some(revision)) => {
            output.written(&PutAnswer { key, revision, prev: None });
            Ok(())
        }
        Ok(None) => Err(CliError::Failed(format!(
            "somebody else changed `{}` meanwhile, so nothing was saved; what you wrote is in {}",
            output.escaped(&key),
            draft.keep().display()
        ))),
        Err(error) => {
            output.note(&format!("what you wrote is in {}", draft.keep().display()));
            Err(error.into())
        }
    }
}

/// Returns the edited text as a JSON string, or `None` if there is nothing to save.
fn edit_text(draft: &mut Draft, output: &Output, old: &str) -> Result<Option<Box<RawValue>>, CliError> {
    draft.offer(old)?;
    draft.open_editor()?;
    let text = draft.read()?;
    // Editors add a final newline. Remove it unless the original value had one.
    let text = text.strip_suffix('\n').filter(|_| !old.ends_with('\n')).unwrap_or(&text);
    if is_cancelled(output, old, text) { Ok(None) } else { value::string(text).map(Some) }
}

/// Returns the edited JSON, or `None` if there is nothing to save. Reopens the editor while the JSON is
/// invalid.
fn edit_json(draft: &mut Draft, output: &Output, old: &str) -> Result<Option<Box<RawValue>>, CliError> {
    let offered = if old.is_empty() { String::new() } else { pretty(old, JsonStyle::File) + "\n" };
    draft.offer(&offered)?;

    let mut rejected = None;
    loop {
        draft.open_editor()?;
        let text = without_reasons(&draft.read()?).to_owned();
        if is_cancelled(output, &offered, &text) {
            return Ok(None);
        }

        let why = match checked(&text, old) {
            Ok(new) => return Ok(Some(new)),
            Err(error) => format!("this is not valid JSON: {error}"),
        };

        // Saving the same invalid text twice ends the edit, so that the user is not trapped in the editor.
        if rejected.as_ref() == Some(&text) {
            return Err(CliError::Failed(why));
        }
        draft.write(&format!("{REASON}{why}\n{text}"))?;
        rejected = Some(text);
    }
}

/// Returns whether the user left the file unchanged or emptied it, and prints a note if so.
fn is_cancelled(output: &Output, offered: &str, text: &str) -> bool {
    let why = if text == offered {
        "nothing was changed"
    } else if text.trim().is_empty() {
        "an empty file cancels the edit, so nothing was changed; use `balsa put` to store an empty value"
    } else {
        return false;
    };
    output.note(why);
    true
}

fn without_reasons(text: &str) -> &str {
    let reasons = text.split_inclusive('\n').take_while(|line| line.starts_with(REASON));
    &text[reasons.map(str::len).sum()..]
}

/// Validates the JSON that the user edited, and minifies it if the original value was on one line.
fn checked(text: &str, old: &str) -> Result<Box<RawValue>, serde_json::Error> {
    let value: Box<RawValue> = serde_json::from_str(text.trim())?;
    if old.contains('\n') { Ok(value) } else { RawValue::from_string(compact(value.get())) }
}

/// The temporary file that the editor opens. It is deleted on drop, unless [`Draft::keep`] is called.
struct Draft {
    directory: TempDir,
    path: PathBuf,
    /// The text that the file had before the editor first opened it.
    offered: String,
}

impl Draft {
    fn new(name: &str) -> Result<Draft, CliError> {
        // The directory also protects the editor's own copies.
        let private = fs::Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix("balsa-edit-").permissions(private).tempdir();
        let directory = directory
            .map_err(|error| CliError::Failed(format!("cannot make a file for the editor: {error}")))?;
        Ok(Draft { path: directory.path().join(name), directory, offered: String::new() })
    }

    fn offer(&mut self, text: &str) -> Result<(), CliError> {
        text.clone_into(&mut self.offered);
        self.write(text)
    }

    fn write(&self, text: &str) -> Result<(), CliError> {
        let file = fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&self.path);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .map_err(|error| CliError::Failed(format!("cannot write {}: {error}", self.path.display())))
    }

    fn read(&self) -> Result<String, CliError> {
        fs::read_to_string(&self.path)
            .map_err(|error| CliError::Failed(format!("cannot read {}: {error}", self.path.display())))
    }

    fn is_untouched(&self) -> bool {
        fs::read(&self.path).is_ok_and(|bytes| bytes == self.offered.as_bytes())
    }

    fn open_editor(&self) -> Result<(), CliError> {
        let set = |name| std::env::var(name).ok().filter(|editor| !editor.trim().is_empty());
        let editor = set("VISUAL").or_else(|| set("EDITOR")).unwrap_or_else(|| "vi".to_owned());

        // The variable may include arguments, as in `code --wait`, so a shell runs it.
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("{editor} \"$1\"")).arg("sh").arg(&self.path);
        connection::pass_to(&mut command);

        match command.status() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(CliError::Failed(format!("the editor `{editor}` failed ({status})"))),
            Err(error) => Err(CliError::Failed(format!("cannot run the editor `{editor}`: {error}"))),
        }
    }

    /// Keeps the temporary file on disk and returns its path.
    fn keep(self) -> PathBuf {
        let _ = self.directory.keep();
        self.path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_no_part_of_the_value() {
        let text = format!("{REASON}line 3\n{REASON}again\n{{\n\"a\": 1}}\n");
        assert_eq!(without_reasons(&text), "{\n\"a\": 1}\n");
    }

    #[test]
    fn json_keeps_its_shape_and_its_numbers() {
        let edited = "{\n  \"a\": 250.00\n}\n";
        assert_eq!(checked(edited, "{\"a\":1}").unwrap().get(), "{\"a\":250.00}");
        assert_eq!(checked(edited, "{\n\"a\":1}").unwrap().get(), edited.trim());
        assert!(checked("{a}", "").unwrap_err().to_string().contains("line 1"));
    }
}
