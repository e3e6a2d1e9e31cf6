//! Conformance tests against the quorum and membership tables of etcd-io/raft. The tables are not in this
//! repository, and are read from the directory in `BALSA_TESTDATA`. Only results are compared, not wording or
//! replication progress.

mod confchange;
mod quorum;

use std::path::PathBuf;

/// One test case from etcd's tables: a command and its expected result.
struct Case {
    /// The test case's file and line, for failure messages.
    place: String,
    command: String,
    /// The test case's input: the lines between its command and the `----` separator.
    input: Vec<String>,
    /// The test case's expected output: the lines from the `----` separator to the next blank line.
    expected: Vec<String>,
}

impl Case {
    /// Returns the value of the command's `key=(...)` or `key=word` argument.
    fn argument(&self, key: &str) -> Option<&str> {
        let rest = self.command.split_once(&format!(" {key}="))?.1;
        match rest.strip_prefix('(') {
            Some(list) => list.split_once(')').map(|(list, _)| list),
            None => rest.split_whitespace().next(),
        }
    }
}

/// Reads the test cases of each file in a test data directory.
fn read_tables(folder: &str) -> Vec<(String, Vec<Case>)> {
    let root = std::env::var_os("BALSA_TESTDATA").expect("BALSA_TESTDATA is set");
    let folder = PathBuf::from(root).join(folder);
    let listing = std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut paths: Vec<PathBuf> = listing.map(|entry| entry.expect("a readable folder").path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "no tables in {}", folder.display());
    let read = |path: PathBuf| {
        let text =
            std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let cases = parse(&name, &text);
        (name, cases)
    };
    paths.into_iter().map(read).collect()
}

fn parse(name: &str, text: &str) -> Vec<Case> {
    let mut cases = Vec::new();
    let mut lines = text.lines().enumerate().peekable();
    while let Some((number, line)) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let mut until = |end: &str| {
            let mut block = Vec::new();
            for (_, line) in lines.by_ref() {
                if line == end {
                    break;
                }
                block.push(line.to_owned());
            }
            block
        };
        let place = format!("{name}:{}", number + 1);
        let (input, expected) = (until("----"), until(""));
        cases.push(Case { place, command: line.to_owned(), input, expected });
    }
    cases
}
