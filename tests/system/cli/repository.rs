//! Configuration repositories: directories, overlays, excluded keys and reviewed revisions.

use super::supervisor::PRELUDE;
use super::values::Store;
use balsa_harness::failure::{Context, Outcome};

/// Runs a script in which `fails TEXT ARGUMENT…` expects an error with that text. Returns its output and its
/// messages.
pub(super) async fn scenario(script: &str) -> Outcome<(String, String)> {
    let prelude = r#"fails() { if said=$($balsa "${@:2}" 2>&1) || [[ $said != *"$1"* ]]; then echo "$*: $said" >&2; exit 1; fi; }"#;
    Store::start(&[]).await?.sh(&format!("{prelude}\n{script}"), "").await
}

#[tokio::test]
async fn a_tree_comes_back_byte_for_byte_or_a_message_names_the_entry() -> Outcome<()> {
    let script = r#"mkdir -p in/{.git,a/b,hollow}; touch in/.git/HEAD in/empty; printf '\xff\0' >in/a/b/binary
        printf '\xef\xbb\xbf{"a": 1}\r\n' >in/.dot.json; ln -s a in/alias; printf '"x"' >'in/a/%2F ?é'
        $balsa apply t/ in >&2; $balsa sync t/ out/ --once --mode 640
        diff -r -x .git -x ..balsa -x hollow in out; $balsa diff t/ --file out; ls -dlL out/a out/empty | cut -c1-10
        touch secret; ln -s ../secret in/leak; fails leak apply t/ in; $balsa diff t/ --file in --exclude leak
        rm in/leak; mkfifo in/pipe; fails pipe apply t/ in; rm in/pipe; ln -s . in/loop; fails loop apply t/ in
        rm in/loop; ln -s none in/dangling; fails 'No such file' apply t/ in"#;
    assert_eq!(scenario(script).await?.0, "drwxr-x---\n-rw-r-----\n");
    Ok(())
}

#[tokio::test]
async fn overlays_are_merged_in_order_and_excluded_keys_are_left_alone() -> Outcome<()> {
    let script = r#"echo 'db: {port: 1, host: a, tags: [1, 2], old: 1}' >base.yaml
        echo '{"db": {"tags": [3], "old": null, "host": "b"}, "secrets/x": 1}' >prod.json; printf '[db]\nport = 2' >site.toml
        $balsa put s/secrets/x hunter2 >&2; $balsa put s/a.key hunter2 >&2
        $balsa apply s/ base.yaml prod.json site.toml --exclude s/secrets/ --exclude '*.key' --exclude typo >&2
        $balsa get s/db; $balsa get s/secrets/x; $balsa get s/a.key; fails empty apply s/ base.yaml --exclude ''"#;
    let (values, said) = scenario(script).await?;
    assert_eq!(values, "{\"port\":2,\"host\":\"b\",\"tags\":[3]}\n\"hunter2\"\n\"hunter2\"\n");
    assert!(!said.contains("hunter2"), "{said}");
    Ok(())
}

#[tokio::test]
async fn an_excluded_field_is_neither_lost_nor_shown() -> Outcome<()> {
    let script = r#"echo 'db: {host: a, password: hunter2, users: [{pin: 1}]}' >all.yaml; echo 'db: {host: b}' >app.yaml
        sed s/hunter2/default/ all.yaml >default.yaml; sed 's/host: a/host: c/' all.yaml >moved.yaml
        $balsa import s/ all.yaml; $balsa import flat/ all.yaml --flatten; $balsa import t/ app.yaml

        for pattern in db/password s/db/password db.password .db.password '*.password' '*password' 'db/users/*/pin'; do
          for command in apply 'apply --flatten' import; do fails 'would be lost' $command s/ app.yaml --exclude "$pattern"; done
          for sides in 's/ --file app.yaml' 's/ t/' 't/ s/'; do $balsa diff $sides --exclude "$pattern" || [ $? = 1 ]; done
        done
        fails 'would be lost' apply s/ default.yaml --exclude db/password
        fails "add --exclude 'db/password'" apply flat/ default.yaml --flatten --exclude db.password

        $balsa apply s/ moved.yaml --exclude db/password; $balsa -o json apply t/ all.yaml --exclude db/password
        $balsa diff s/ --file moved.yaml"#;
    let (printed, said) = scenario(script).await?;
    assert!(!printed.contains("hunter2") && !said.contains("hunter2"), "{printed}{said}");
    Ok(())
}

#[tokio::test]
async fn an_empty_overlay_is_rejected_only_if_stored_values_are_lost() -> Outcome<()> {
    let script = r#"echo 'db: {host: a}' >app.yaml; echo 'db: {password: hunter2}' >secret.yaml; touch blank.yaml
        echo 'db: {host: a, password: default}' >default.yaml; echo 'db: {host: b}' >moved.yaml; echo '# none' >none.yaml

        for target in 's/ --format yaml' 'flat/ --format yaml --flatten'; do
          store() { $balsa apply $target app.yaml secret.yaml --hide-values; }
          true | $balsa apply $target app.yaml -; $balsa apply $target moved.yaml none.yaml; store

          true | fails empty-overlay apply $target app.yaml -
          fails empty-overlay apply $target default.yaml <(echo)
          fails empty-overlay apply $target default.yaml <(echo null)
          fails empty-overlay apply $target default.yaml <(echo ---)
          fails empty-overlay apply $target app.yaml blank.yaml
          for base in '' '--file app.yaml' '--file default.yaml'; do
            $balsa diff $target $base --file blank.yaml || [ $? = 1 ]
          done
          fails empty-overlay apply $target default.yaml blank.yaml

          $balsa apply $target app.yaml none.yaml --hide-values; store
          $balsa apply $target app.yaml blank.yaml --hide-values --allow empty-overlay
        done"#;
    let (printed, said) = scenario(script).await?;
    assert!(!printed.contains("hunter2") && !said.contains("hunter2"), "{printed}{said}");
    Ok(())
}

#[tokio::test]
async fn a_pattern_that_covers_less_than_it_seems_is_rejected() -> Outcome<()> {
    let script = r#"mkdir -p in/prod; touch in/a in/b in/.env in/prod/.env
        fails s/prod/.env apply s/ in --exclude .env; $balsa apply s/ in --exclude .env --exclude '*/.env'
        $balsa put s/secrets/x 1; fails s/secrets/x apply s/ in --exclude secret/; $balsa get s/secrets/x"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn reading_a_folder_as_a_key_suggests_a_listing() -> Outcome<()> {
    let script = r#"$balsa put app/a 1; fails "balsa ls 'app/'" get app/; fails "ls 'app/' --at 1" get -r app/ --at 1"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn only_the_reviewed_keys_are_replaced() -> Outcome<()> {
    let script = r#"review() { reviewed=$($balsa diff s/ --file f.env --exclude own 2>&1 | grep -o -- '--if-revision.*' || true); [ "$reviewed" ]; }
        echo A=1 >f.env; review; $balsa put s/own 1; $balsa put other 1; $balsa apply s/ f.env --exclude own $reviewed
        for change in 'put s/B 1' 'put s/B 2' 'delete s/B'; do
          echo A=2 >f.env; review; $balsa $change; fails 's/B` has changed' apply s/ f.env --exclude own $reviewed
        done
        fails 'only at revision' apply s/ f.env --if-revision 99"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn a_file_keeps_its_order_and_an_unfinished_one_is_named() -> Outcome<()> {
    let script = r#"echo 'r: {b: 1, a: 2}' >f.yaml; printf '[r]\na = 2\nb = 1' >f.toml
        for format in yaml toml yaml; do $balsa apply s/ f.$format >&2; $balsa export s/ --format $format | tr -dc ab; done
        echo '{"r": [{"x": 1, "x": 2}]}' | fails 'set more than once' apply s/ -
        printf '<<<<<<< HEAD\na=1\n=======\na=2\n>>>>>>> main\n' | tee f.properties >f.json
        fails 'merge conflict' apply s/ f.properties; fails 'merge conflict' apply s/ f.json --hide-values
        printf 'r: ENC[AES256_GCM,data:x]\nsops: {}' >f.yaml; fails SOPS apply s/ f.yaml"#;
    assert_eq!(scenario(script).await?.0, "baabba");
    Ok(())
}

#[tokio::test]
async fn an_update_keeps_concurrent_changes_of_others_and_leaves_no_readable_copy() -> Outcome<()> {
    let script = r#"$balsa put t/d/key 1 >&2; $balsa sync t/ out/ --once --mode 644; mkdir out/d/cache; touch out/d/gone
        fails check sync t/ out/ --once --mode 600 --check 'touch "$1/log"; false'
        $balsa sync t/ out/ --once --mode 600 --check 'touch "$1/log" out/d/new; rm out/d/gone'
        ls out/d/; find out -name log -o -name key -type f -perm -004"#;
    assert_eq!(scenario(script).await?.0, "cache\nkey\nnew\n");
    Ok(())
}

#[tokio::test]
async fn no_spelling_or_link_reveals_an_excluded_key() -> Outcome<()> {
    let script = r#"mkdir -p in/own; echo 1 >in/a; $balsa apply s/ in; $balsa apply t/ in; $balsa put 's/users[0]/x.key' hunter2
        for pattern in '**.key' '**/x.key' 'users**' 'users[0]/*' 'users???'; do
          $balsa diff s/ --file in --exclude "$pattern"; $balsa diff s/ t/ --exclude "$pattern"
        done
        ln -s own in/link; fails 'excluded file' apply t/ in --exclude own"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn an_encrypted_file_is_stored_only_on_request() -> Outcome<()> {
    let script = r#"echo '{db: "ENC[AES256_GCM,data:1]", sops: {modified: 1}}' >secrets.yaml
        for command in apply import; do
          fails 'allow encrypted' $command $command/ secrets.yaml
          $balsa $command $command/ secrets.yaml --allow encrypted >&2; $balsa get -r $command/db
        done"#;
    assert_eq!(scenario(script).await?.0, "ENC[AES256_GCM,data:1]\n".repeat(2));
    Ok(())
}

#[tokio::test]
async fn a_key_below_an_empty_section_reaches_the_file() -> Outcome<()> {
    let script = r#"printf 'limits: {}\nlabels:\n# none\n' >app.yaml; $balsa apply s/ app.yaml --flatten >&2
        $balsa put s/limits/memory 1 >&2; $balsa put s/labels/team a >&2
        $balsa sync s/ out.yaml --nested --once; cat out.yaml"#;
    assert_eq!(scenario(script).await?.0, "labels:\n  team: a\nlimits:\n  memory: 1\n");
    Ok(())
}

#[tokio::test]
async fn a_commit_reverts_no_change_until_the_file_agrees_or_it_is_allowed() -> Outcome<()> {
    let script = r#"exec 3>&1 >&2; apply() { $balsa apply s/ s.yaml --commit "$@"; }
        rejected() { fails "$1" apply s/ s.yaml --commit next; }
        echo '{flag: 50, a: 1, b: 1, c: 1}' >s.yaml; apply c1
        sed -i.bak 's/a: 1/a: 2/' s.yaml

        $balsa put s/flag 0; rejected 'since commit c1: `s/flag` by anonymous'; $balsa get s/a >&3
        apply c1 --exclude flag --exclude a; rejected '`s/flag` by'
        $balsa put s/flag 50; $balsa put s/a 2; apply c2
        $balsa put s/a 3; $balsa put s/a 2; sed -i.bak 's/a: 2/a: 4/' s.yaml; apply c2
        $balsa delete s/b; rejected '`s/b` by'; apply c3 --allow overwrite
        $balsa put s/closed true; rejected '`s/closed` by'
        sed -i.bak 's/}/, closed: true}/' s.yaml; apply c4
        sed -i.bak 's/true/false/' s.yaml; revision=$(apply c5 | sed -n 's/.*revision //p')
        $balsa history s/closed | grep -o 'commit c.' >&3; $balsa -o json history --prefix s/ | grep -o '"commit":"c."' >&3

        $balsa undo --revision $revision; rejected 'commits/s/HEAD'; apply c6 --allow overwrite
        sed -i.bak 's/}/, new: 1}/' s.yaml; $balsa compact $($balsa put other 1 | cut -d' ' -f2); apply c7
        $balsa delete s/c; $balsa compact $($balsa put other 2 | cut -d' ' -f2); rejected 'possibly `s/c`'
        fails 'outside the prefix' apply commits/ s.yaml --commit c8"#;
    let history = ["c5", "c3", "c2", "c1"].map(|commit| format!("\"commit\":\"{commit}\"\n")).concat();
    assert_eq!(scenario(script).await?.0, format!("1\ncommit c5\n{history}"));
    Ok(())
}

#[tokio::test]
async fn a_number_or_a_boolean_does_not_become_text_by_mistake() -> Outcome<()> {
    let script = r#"echo '{limit: 50, db: {tls: true, ports: [1]}, name: a}' >s.yaml; $balsa apply s/ s.yaml >&2
        for typo in 's/50/5O/ s/limit' 's/50/"50"/ s/limit' 's/true/ture/ s/db/tls' 's/1]/l]/ s/db/ports/0'; do
            sed "${typo% *}" s.yaml >typo.yaml
            for command in apply import; do fails "text in \`${typo#* }\`" $command s/ typo.yaml; done
        done
        echo limit=5O >s.env; fails becomes-text import s/ s.env
        sed 's/50/null/; s/name: a/name: 1/' s.yaml >other.yaml; $balsa apply s/ other.yaml >&2
        $balsa apply s/ typo.yaml --allow becomes-text >&2; $balsa get s/db"#;
    assert_eq!(scenario(script).await?.0, "{\"tls\":true,\"ports\":[\"l\"]}\n");
    Ok(())
}

#[tokio::test]
async fn a_compacted_folder_comes_back_exactly_by_the_printed_command() -> Outcome<()> {
    let backups = tempfile::tempdir().context("create a directory")?;
    let destination = format!("--backup-to={}", backups.path().display());
    let store = Store::start(&[&destination, "--backup-interval-ms=1s"]).await?;
    let script = r#"exec 3>&1 >&2; for key in a b c; do $balsa put s/$key 1; done
        $balsa put s/a 2; $balsa delete s/b; $balsa put s/newer 1
        await '$balsa export s/ --from $backups --at 6'; $balsa compact 6

        await '{ $balsa undo --prefix s/ --to 3 || true; } 2>&1 | grep "run: balsa export" >hint'
        eval "$balsa $(sed 's/.*run: balsa //' hint)"; $balsa apply s/ keys.jsonl; $balsa export s/ --format env >&3"#;
    let script = format!("{PRELUDE}\nbackups=$1\n{script}");
    assert_eq!(store.sh(&script, &backups.path().to_string_lossy()).await?.0, "a=1\nb=1\nc=1\n");
    Ok(())
}
