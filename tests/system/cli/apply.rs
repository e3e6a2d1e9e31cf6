//! `balsa apply`, `balsa import` and `balsa diff --file`. `tests/run config-flow` adds faults and readers.

use super::values::Store;
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::random::Random;
use std::collections::BTreeMap;
use std::time::Duration;

/// Each key's value, and whether it has a lease.
type State = BTreeMap<String, (u64, bool)>;

async fn state(store: &Store) -> Outcome<State> {
    let items = store.client.range().await.context("read the keys")?;
    items
        .into_iter()
        .map(|item| Ok((item.key.clone(), (item.json().context("parse")?, item.lease.is_some()))))
        .collect()
}

/// Returns the state after a command, or `None` if the command must fail.
fn expected(before: &State, command: &str, prefix: &str, file: &BTreeMap<String, u64>) -> Option<State> {
    let (is_apply, prunes) =
        (command.starts_with("apply"), command.starts_with("apply") || command.contains("--prune"));
    let spares_leased = !command.contains("--include-leased");
    let mut after = before.clone();
    after.retain(|key, (_, is_leased)| {
        !prunes
            || *is_leased && spares_leased
            || key.strip_prefix(prefix).is_none_or(|name| file.contains_key(name))
    });
    let deleted =
        before.iter().filter(|(key, (_, is_leased))| !is_leased && !after.contains_key(*key)).count();
    for (name, value) in file {
        let entry = after.entry(format!("{prefix}{name}")).or_insert((*value, false));
        if !(is_apply && entry.1) {
            entry.0 = *value;
        }
    }
    let unleased =
        before.iter().filter(|(key, (_, is_leased))| key.starts_with(prefix) && !is_leased).count();
    let hazards = [
        ("empty-prefix", prefix.is_empty()),
        ("open-prefix", prefix == "shop"),
        ("empty-file", file.is_empty()),
        ("mass-delete", !file.is_empty() && 2 * deleted > unleased),
    ];
    let fails = hazards.iter().any(|(name, applies)| *applies && !command.contains(name));
    (!fails).then(|| if command.contains("--dry-run") { before.clone() } else { after })
}

#[tokio::test]
async fn only_the_keys_of_a_model_are_written_and_deleted() -> Outcome<()> {
    let (store, mut random) = (Store::start(&[]).await?, Random::new(76));
    for round in 0..60 {
        for _ in 0..3 {
            let key =
                format!("{}k{}", random.pick(&["shop/", "shop/", "shopping/", "other/"]), random.below(5));
            let put = store.client.put(key, &random.below(3));
            if random.chance(200) { put.ttl(Duration::from_secs(3_600)) } else { put }
                .await
                .context("put")?;
        }
        let file: BTreeMap<_, _> =
            (0..random.below(7)).map(|_| (format!("k{}", random.below(5)), random.below(3))).collect();
        store.save(serde_json::to_vec(&file).unwrap())?;
        let prefix = *random.pick(&["shop/", "shop/", "shop/", "shop", ""]);
        let mut command = (*random.pick(&[
            "apply",
            "apply",
            "apply --allow mass-delete",
            "apply --allow empty-prefix,open-prefix",
            "apply --allow empty-file,open-prefix,mass-delete",
            "import",
            "import --prune",
            "import --prune --allow open-prefix,mass-delete",
            "import --prune --include-leased --allow mass-delete",
        ]))
        .to_owned();
        if random.chance(100) {
            command += " --dry-run";
        }
        let (before, revision) = (state(&store).await?, store.revision().await?);
        let diff = r#"$balsa diff "$1" --file file --allow empty-prefix,open-prefix"#;
        let drift = store.try_sh(diff, prefix).await?.status.code();
        let output = store.try_sh(&format!(r#"$balsa {command} "$1" file"#), prefix).await?;
        let said = String::from_utf8_lossy(&output.stderr);
        let case = format!("round {round}: {command} {prefix:?} {file:?} on {before:?}: {said}");
        let (after, wanted) = (state(&store).await?, expected(&before, &command, prefix, &file));
        assert_eq!(output.status.code(), Some(if wanted.is_some() { 0 } else { 2 }), "{case}");
        assert_eq!(after, wanted.unwrap_or(before.clone()), "{case}");
        let applied =
            expected(&before, "apply empty-prefix open-prefix empty-file mass-delete", prefix, &file);
        assert_eq!(drift, Some(i32::from(applied.as_ref() != Some(&before))), "{case}");
        assert_eq!(store.revision().await?, revision + u64::from(after != before), "{case}");
        if command.starts_with("apply") && after != before && random.chance(500) {
            store.sh(r#"eval "$balsa ${1##*run: balsa }""#, said.trim_end()).await?;
            assert_eq!(state(&store).await?, before, "after undoing {case}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_write_to_any_unleased_key_after_the_read_prevents_an_apply() -> Outcome<()> {
    // The differences do not fit into the pipe, so the command waits between its read and its write.
    let script = r#"$balsa delete-prefix shop/ >&2; $balsa put shop/same 1 >&2; $balsa put shop/web 1 --ttl 1h >&2
        printf '{"same": 1, "big": "%s"}' "$(seq 50000 | tr -d '\n')" > file
        { $balsa apply shop/ file --hide-values=false && echo 0 >code || echo $? >code; } | { read -r; eval "$balsa $1" >&2; cat >/dev/null; }
        cat code; $balsa range shop/big --count"#;
    let store = Store::start(&[]).await?;
    for write in [
        "put shop/same 1",
        "delete shop/same",
        "put shop/new 1",
        "put shop/same 1 --ttl 1h",
        "put shop/web 1",
    ] {
        let (result, said) = store.sh(script, write).await?;
        assert_eq!(result, "1\n0\n", "{write}: {said}");
        assert!(said.contains(&format!("changed `{}`", write.split(' ').nth(1).unwrap())), "{said}");
    }
    for write in ["put shop/web 2 --ttl 1h", "delete shop/web", "put shop/db 1 --ttl 1h", "put shopping/a 1"]
    {
        assert_eq!(store.sh(script, write).await?.0, "0\n1\n", "{write}");
    }
    Ok(())
}

#[tokio::test]
async fn one_revision_holds_ten_thousand_changes_and_so_does_its_undo() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let apply = r#"seq $1 | sed 's/.*/k&=1/' > a.env; $balsa apply shop/ a.env --hide-values"#;
    let (_, said) = store.sh(&format!("{apply} >/dev/null || [ $? = 1 ]"), "10001").await?;
    assert!(said.contains("--allow batches") && store.revision().await? == 0, "{said}");
    let (shown, hint) = store.sh(apply, "10000").await?;
    assert!(
        shown.starts_with("create shop/k1\ncreate") && shown.ends_with("10000 put, 0 deleted, revision 1\n")
    );
    assert!(hint.contains("run: balsa undo --revision 1 --prefix 'shop/' --cluster "), "{hint}");
    let (_, hint) = store.sh("$balsa undo --revision 1", "").await?;
    assert!(hint.contains("run: balsa undo --revision 2 --cluster "), "{hint}");
    let (_, hint) = store.sh(&format!("{apply} --allow batches"), "10001").await?;
    assert!(hint.contains("run: balsa undo --revision 3-4 --prefix 'shop/' --cluster "), "{hint}");
    Ok(())
}

#[tokio::test]
async fn a_dry_run_fails_where_the_real_run_would_and_neither_prints_values() -> Outcome<()> {
    let store = Store::start(&["--value-bytes-max", "100", "--key-bytes-max", "20"]).await?;
    store.sh("$balsa put shop/a secret", "").await?;
    for (file, flags, code) in [
        (format!(r#"{{"a": "{}"}}"#, "secret".repeat(20)), "", 1),
        (format!(r#"{{"a": 1, "{}": "secret"}}"#, "k".repeat(20)), "", 1),
        (r#"{"b": "secret"}"#.to_owned(), "", 2),
        (r#""secret""#.to_owned(), "--format json --hide-values", 2),
        ("a: *secret".to_owned(), "--format yaml --hide-values", 2),
    ] {
        store.save(&file)?;
        for mode in ["--dry-run", ""] {
            let (said, _) =
                store.sh(&format!("$balsa apply shop/ file {flags} {mode} 2>&1 || echo exit $?"), "").await?;
            assert!(
                said.ends_with(&format!("exit {code}\n")) && !said.contains("secret"),
                "{file} {mode}: {said}"
            );
        }
    }
    Ok(())
}
